//! A few of Kafka's requests over a plain socket, about partition 0 of a topic.
//!
//! It uses old versions, which have no tagged fields, and needs only tokio: `tests/tests/nodes/metrics.rs` includes this file too.
//! Not here: routing and retries. Source: Kafka's protocol guide.

use std::io;
use std::net::SocketAddr;
use std::time::{SystemTime, UNIX_EPOCH};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Records in a [`batch`].
pub const RECORDS: i32 = 50;
const TIMEOUT_MS: i32 = 5_000;
const SESSION_MS: i32 = 6_000;
const TRANSACTION_MS: i32 = 40_000;
const TRANSACTIONAL: i16 = 0x10;
const POLL_MS: i32 = 100;
const TOPIC_ALREADY_EXISTS: i16 = 36;

/// One connection. A call fails with the error code of its response, as [`io::ErrorKind::Other`].
pub struct Client(TcpStream);

/// The only member of a consumer group.
#[derive(Debug, Clone)]
pub struct Member {
    group: String,
    generation: i32,
    id: String,
}

impl Member {
    /// One that has not joined yet.
    pub fn of(group: &str) -> Self {
        Self { group: group.to_owned(), generation: -1, id: String::new() }
    }

    fn request(&self) -> Request {
        Request::default().text(&self.group).i32(self.generation).text(&self.id)
    }
}

impl Client {
    /// Connects to one broker.
    pub async fn connect(address: SocketAddr) -> io::Result<Self> {
        Ok(Self(TcpStream::connect(address).await?))
    }

    /// Creates a topic of one partition, unless it exists.
    pub async fn create_topic(&mut self, topic: &str, settings: &[(&str, &str)]) -> io::Result<()> {
        let request = Request::default().i32(1).text(topic).i32(1).i16(-1).i32(0);
        let request = request.i32(settings.len() as i32);
        let request = settings.iter().fold(request, |it, (key, value)| it.text(key).text(value));
        let mut response = self.call(19, 4, request.i32(TIMEOUT_MS).raw(&[0])).await?;
        response.take::<8>()?;
        response.text()?;
        match response.i16()? {
            TOPIC_ALREADY_EXISTS => Ok(()),
            code => succeeded(code),
        }
    }

    /// Asks for the brokers and for a group's coordinator, as a consumer does first. The answers are ignored.
    pub async fn look_up(&mut self, group: &str) -> io::Result<()> {
        self.call(3, 1, Request::default().i32(0)).await?;
        self.call(10, 0, Request::default().text(group)).await.map(drop)
    }

    /// Sends a batch with `acks=all`. Returns its base offset.
    pub async fn produce(&mut self, topic: &str, batch: &[u8]) -> io::Result<i64> {
        let request = Request::default().i16(-1).i16(-1).i32(TIMEOUT_MS).partition(topic);
        let mut response = self.call(0, 7, request.bytes(batch)).await?;
        response.partition()?;
        response.take().map(i64::from_be_bytes)
    }

    /// Writes a batch within a transaction that only its timeout ends. This broker must lead the partition, and coordinate `id`.
    pub async fn begin_transaction(&mut self, id: &str, topic: &str) -> io::Result<()> {
        self.call(10, 1, Request::default().text(id).raw(&[1])).await?;
        let mut response =
            self.call(22, 0, Request::default().text(id).i32(TRANSACTION_MS)).await?;
        response.take::<4>()?;
        succeeded(response.i16()?)?;
        let (producer, epoch) = (i64::from_be_bytes(response.take()?), response.i16()?);
        let mut response = self
            .call(24, 0, Request::default().text(id).i64(producer).i16(epoch).partition(topic))
            .await?;
        response.take::<4>()?;
        response.partition()?;
        let request = Request::default().text(id).i16(-1).i32(TIMEOUT_MS).partition(topic);
        self.call(0, 7, request.bytes(&batch_of(TRANSACTIONAL, (producer, epoch, 0))))
            .await?
            .partition()
    }

    /// A long poll from `offset` on. The records are ignored.
    pub async fn fetch(&mut self, topic: &str, offset: i64) -> io::Result<()> {
        let request = Request::default().i32(-1).i32(POLL_MS).i32(1).i32(1 << 20).raw(&[0]);
        let mut response =
            self.call(1, 4, request.partition(topic).i64(offset).i32(1 << 20)).await?;
        response.take::<4>()?;
        response.partition()
    }

    /// Joins, which begins a rebalance. Only [`Self::sync`] ends it. After a failure `member` is a new one.
    pub async fn join(&mut self, member: &mut Member, topic: &str) -> io::Result<()> {
        let subscription = Request::default().i16(0).i32(1).text(topic).i32(-1);
        let id = std::mem::take(&mut member.id);
        let request = Request::default().text(&member.group).i32(SESSION_MS).text(&id);
        let request = request.text("consumer").i32(1).text("range").bytes(&subscription.0);
        let mut response = self.call(11, 0, request).await?;
        succeeded(response.i16()?)?;
        member.generation = i32::from_be_bytes(response.take()?);
        let (_protocol, _leader) = (response.text()?, response.text()?);
        member.id = response.text()?;
        Ok(())
    }

    /// Ends a rebalance, without assignments.
    pub async fn sync(&mut self, member: &Member) -> io::Result<()> {
        succeeded(self.call(14, 0, member.request().i32(0)).await?.i16()?)
    }

    /// Sends a heartbeat, and commits `offset`.
    pub async fn commit(&mut self, member: &Member, topic: &str, offset: i64) -> io::Result<()> {
        succeeded(self.call(12, 0, member.request()).await?.i16()?)?;
        let request = member.request().i64(-1).partition(topic).i64(offset).text("");
        self.call(8, 2, request).await?.partition()
    }

    async fn call(&mut self, api: i16, version: i16, body: Request) -> io::Result<Response> {
        let request = Request::default().i16(api).i16(version).i32(0).text("check").raw(&body.0);
        self.0.write_all(&Request::default().bytes(&request.0).0).await?;
        let mut bytes = vec![0; self.0.read_u32().await? as usize];
        self.0.read_exact(&mut bytes).await?;
        let mut response = Response(io::Cursor::new(bytes));
        response.take::<4>()?;
        Ok(response)
    }
}

/// A batch of this moment, without a producer id. Each record has a value of one byte.
pub fn batch() -> Vec<u8> {
    batch_of(0, (-1, -1, -1))
}

fn batch_of(attributes: i16, (producer, epoch, sequence): (i64, i16, i32)) -> Vec<u8> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as i64;
    let times = Request::default().i16(attributes).i32(RECORDS - 1).i64(now).i64(now);
    let header = times.i64(producer).i16(epoch).i32(sequence).i32(RECORDS);
    // Length, attributes, time, offset, the key, the value, no headers. Numbers are zigzag varints.
    let record = |at: u8| [16, 0, 0, 2 * at, 2, b'k', 2, b'v', 0];
    let checked = (0..RECORDS as u8).fold(header, |it, at| it.raw(&record(at))).0;
    let counted = Request::default().i32(-1).raw(&[2]).i32(crc32c(&checked) as i32).raw(&checked);
    Request::default().i64(0).bytes(&counted.0).0
}

fn crc32c(bytes: &[u8]) -> u32 {
    let step = |crc: u32, _| (crc >> 1) ^ ((crc & 1) * 0x82F6_3B78);
    !bytes.iter().fold(!0, |crc, byte| (0..8).fold(crc ^ u32::from(*byte), step))
}

fn succeeded(code: i16) -> io::Result<()> {
    if code == 0 { Ok(()) } else { Err(io::Error::other(format!("Kafka's error {code}"))) }
}

#[derive(Default)]
struct Request(Vec<u8>);

impl Request {
    fn raw(mut self, bytes: &[u8]) -> Self {
        self.0.extend_from_slice(bytes);
        self
    }

    fn i16(self, value: i16) -> Self {
        self.raw(&value.to_be_bytes())
    }

    fn i32(self, value: i32) -> Self {
        self.raw(&value.to_be_bytes())
    }

    fn i64(self, value: i64) -> Self {
        self.raw(&value.to_be_bytes())
    }

    fn text(self, text: &str) -> Self {
        self.i16(text.len() as i16).raw(text.as_bytes())
    }

    fn bytes(self, bytes: &[u8]) -> Self {
        self.i32(bytes.len() as i32).raw(bytes)
    }

    /// Begins a list of one topic with its partition 0.
    fn partition(self, topic: &str) -> Self {
        self.i32(1).text(topic).i32(1).i32(0)
    }
}

struct Response(io::Cursor<Vec<u8>>);

impl Response {
    fn take<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        io::Read::read_exact(&mut self.0, &mut bytes).map(|()| bytes)
    }

    fn i16(&mut self) -> io::Result<i16> {
        self.take().map(i16::from_be_bytes)
    }

    fn text(&mut self) -> io::Result<String> {
        let length = self.i16()?.max(0) as u64;
        io::read_to_string(io::Read::take(&mut self.0, length))
    }

    /// Reads a list of one topic up to the error code of its first partition.
    fn partition(&mut self) -> io::Result<()> {
        self.take::<4>()?;
        self.text()?;
        self.take::<8>()?;
        succeeded(self.i16()?)
    }
}

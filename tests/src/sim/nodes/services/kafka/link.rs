//! A client's one connection, and the node that it goes to.
//!
//! As real clients do, it asks the node to which it is connected, and another one only once that connection has ended.
//! What it has sent on a connection that it gives up is still delivered.

use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{
    MetadataRequest, MetadataResponse, RequestHeader, ResponseHeader, TopicName,
};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, Request, StrBytes};
use polyraft::NodeId;
use polyraft_service::listener::Connection;
use polyraft_service::listener::client_tls::CertifiedUser;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::{Instant, sleep_until, timeout};

use super::{Shared, TOPIC};
use crate::sim::nodes::services::clients::{Clients, REQUEST_TIMEOUT};

const BUFFER_BYTES: usize = 64 << 10;

/// With the time of its arrival.
type Frame = (Instant, Bytes);

pub struct Link {
    shared: Rc<Shared>,
    user: &'static str,
    node: NodeId,
    open: Option<(UnboundedSender<Frame>, UnboundedReceiver<Frame>)>,
    /// The next answer, while it is on its way.
    arriving: Option<Frame>,
    /// Whether `node` is the one that the last lookup has named, and has not failed since.
    pub is_routed: bool,
}

pub fn topic() -> TopicName {
    TopicName(StrBytes::from_static_str(TOPIC))
}

/// A request with its length and its header.
pub fn framed<R: Request>(version: i16, request: &R) -> Bytes {
    let header =
        RequestHeader::default().with_request_api_key(R::KEY).with_request_api_version(version);
    let mut body = BytesMut::new();
    header.encode(&mut body, R::header_version(version)).expect("it is valid");
    request.encode(&mut body, version).expect("it is valid");
    let mut frame = BytesMut::new();
    frame.put_u32(body.len() as u32);
    frame.put(body);
    frame.into()
}

/// The answer in a frame without its length.
pub fn decoded<R: Request>(version: i16, mut frame: Bytes) -> R::Response {
    let header = ResponseHeader::decode(&mut frame, R::Response::header_version(version));
    header.expect("a valid header");
    R::Response::decode(&mut frame, version).expect("a valid answer")
}

impl Link {
    pub(super) fn new(shared: Rc<Shared>, user: &'static str, node: NodeId) -> Self {
        Self { shared, user, node, open: None, arriving: None, is_routed: false }
    }

    fn connect(&self) -> Option<(UnboundedSender<Frame>, UnboundedReceiver<Frame>)> {
        let (broker, tasks) = self.shared.broker(self.node)?;
        let (own, other) = tokio::io::duplex(BUFFER_BYTES);
        let user = self.shared.has_users.then(|| CertifiedUser::new(self.user.into()));
        let peer = SocketAddr::from(([127, 0, 0, 1], 1));
        tasks.spawn(broker.serve(Connection::over(other, peer, user))?);
        let ((requests, sent), (answered, answers)) = (unbounded_channel(), unbounded_channel());
        let (reader, writer) = tokio::io::split(own);
        actix::spawn(deliver_requests(sent, writer));
        actix::spawn(deliver_answers(reader, answered, self.shared.clients.clone()));
        Some((requests, answers))
    }

    /// Gives the connection up. The next one goes to another node.
    pub fn abandon(&mut self) {
        self.go_to(self.shared.clients.node_after(self.node));
        self.is_routed = false;
    }

    pub fn go_to(&mut self, node: NodeId) {
        if std::mem::replace(&mut self.node, node) != node {
            (self.open, self.arriving) = (None, None);
        }
        self.is_routed = true;
    }

    /// A failure shows when the answer is due.
    pub fn send<R: Request>(&mut self, version: i16, request: &R) {
        self.send_bytes(framed(version, request));
    }

    pub fn send_bytes(&mut self, bytes: Bytes) {
        self.open_if_closed();
        if self.open.is_some() {
            self.send_after(self.shared.clients.hold_up(), bytes);
        }
    }

    /// Sends a request that the network holds back for `delay`, and gives its connection up.
    pub fn send_late<R: Request>(&mut self, delay: Duration, version: i16, request: &R) {
        self.open_if_closed();
        self.send_after(delay, framed(version, request));
        self.abandon();
    }

    fn open_if_closed(&mut self) {
        if self.open.is_none() {
            self.open = self.connect();
        }
    }

    fn send_after(&self, delay: Duration, bytes: Bytes) {
        if let Some((requests, _)) = &self.open {
            let _ = requests.send((Instant::now() + self.shared.clients.latency + delay, bytes));
        }
    }

    /// The next answer; `None` if the connection has ended. Dropping the future loses nothing.
    pub async fn receive<R: Request>(&mut self, version: i16) -> Option<R::Response> {
        if self.arriving.is_none() {
            self.arriving = self.open.as_mut()?.1.recv().await;
        }
        sleep_until(self.arriving.as_ref()?.0).await;
        let (_, frame) = self.arriving.take()?;
        Some(decoded::<R>(version, frame))
    }

    /// `None` if no answer comes in time. The connection is then given up.
    pub async fn call<R: Request>(&mut self, version: i16, request: &R) -> Option<R::Response> {
        self.call_within(REQUEST_TIMEOUT, version, request).await
    }

    pub async fn call_within<R: Request>(
        &mut self,
        time: Duration,
        version: i16,
        request: &R,
    ) -> Option<R::Response> {
        self.send(version, request);
        let answer = timeout(time, self.receive::<R>(version)).await.ok().flatten();
        if answer.is_none() {
            self.abandon();
        }
        answer
    }

    pub async fn metadata(&mut self) -> Option<MetadataResponse> {
        let topics = vec![MetadataRequestTopic::default().with_name(Some(topic()))];
        let request = MetadataRequest::default().with_topics(Some(topics));
        self.call(9, &request.with_allow_auto_topic_creation(false)).await
    }

    /// Goes to the leader of a partition, unless it has gone there already; `None` if none is known.
    pub async fn find_leader(&mut self, partition: i32) -> Option<()> {
        if self.is_routed {
            return Some(());
        }
        let MetadataResponse { brokers, topics, .. } = self.metadata().await?;
        let known = topics[0].partitions.iter().find(|it| it.partition_index == partition)?;
        let broker = brokers.iter().find(|broker| broker.node_id == known.leader_id)?;
        self.go_to(NodeId::new(broker.node_id.0 as u64));
        Some(())
    }
}

async fn deliver_requests(mut sent: UnboundedReceiver<Frame>, mut to: impl AsyncWrite + Unpin) {
    while let Some((at, frame)) = sent.recv().await {
        sleep_until(at).await;
        if to.write_all(&frame).await.is_err() {
            return;
        }
    }
    let _ = to.shutdown().await;
}

async fn deliver_answers(
    mut from: impl AsyncRead + Unpin,
    answered: UnboundedSender<Frame>,
    clients: Rc<Clients>,
) {
    while let Ok(length) = from.read_u32().await {
        let mut frame = vec![0; length as usize];
        if from.read_exact(&mut frame).await.is_ok() {
            let _ = answered.send((Instant::now() + clients.latency, frame.into()));
        }
    }
}

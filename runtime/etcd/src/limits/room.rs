//! Room: the memory of large answers, charged to their keyspace from the first slice until the client has read them.
//!
//! ```text
//! an answer grows ─room now?─ yes → goes on
//!                     └ no → drops what it has, waits for eight times as much, begins again
//! ```
//!
//! Promise: nobody waits for memory while holding some, so two large answers never wait for each other.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use polyraft::GroupId;
use tokio::time::Instant;
use tonic::{Response, Status};

use super::shares::{Shares, Turn};
use super::{Limit, WAIT_MAX};
use crate::wire::received::{Received, produced};

/// Answers up to this size are not charged.
pub(crate) const SMALL_BYTES: u64 = 64 << 10;
/// Longest that the client of a charged answer may read nothing while others wait for its memory.
pub(super) const UNREAD_MAX: Duration = Duration::from_secs(5);
/// Bytes of such an answer that go to its connection at once.
const PIECE_BYTES: usize = 128 << 10;
/// How much more an answer waits for than it had.
const GROWTH: u64 = 8;
/// Times that a read begins again because its revision was gone.
const TEARS_MAX: u32 = 3;

/// The memory for the answers of a node.
pub(crate) struct Memory {
    answer_bytes_max: u64,
    /// What has decided that, for messages.
    setting: &'static str,
    /// In KiB.
    shares: Shares,
}

fn kib(bytes: u64) -> u32 {
    u32::try_from(bytes.div_ceil(1 << 10)).unwrap_or(u32::MAX)
}

impl Memory {
    /// A keyspace has room for one and a half of the largest answers, and the node for four, but for `all_bytes_max` at most.
    pub fn new(answer_bytes_max: u64, all_bytes_max: u64) -> Self {
        let setting = match answer_bytes_max <= all_bytes_max {
            true => "server.answer_bytes_max",
            false => "lowered to fit limits.memory_bytes",
        };
        let answer_bytes_max = answer_bytes_max.min(all_bytes_max);
        let (largest, all) = (kib(answer_bytes_max) as usize, kib(all_bytes_max) as usize);
        let units = (all.min(largest + largest / 2), all.min(4 * largest));
        Self {
            setting,
            answer_bytes_max,
            shares: Shares::new(Limit::Memory, "large answers", units, 1 << 16),
        }
    }

    /// Refuses an answer that is too large for any room.
    pub fn check(&self, bytes: u64) -> Result<(), Status> {
        let (max, setting) = (self.answer_bytes_max, self.setting);
        match bytes > max {
            true => Err(Limit::Answer.refuse(format!(
                "polyraft: the answer has more than {max} bytes ({setting}); ask for fewer keys at once"
            ))),
            false => Ok(()),
        }
    }
}

/// Why a read cannot go on.
#[derive(Debug)]
pub(crate) enum Stop {
    /// There is no room now for an answer of this size.
    NoRoom(u64),
    /// Its revision was compacted meanwhile, or the replica that answers is behind it.
    Torn,
    Failed(Status),
}

impl From<Status> for Stop {
    fn from(status: Status) -> Self {
        Self::Failed(status)
    }
}

/// A response that keeps its room for as long as its extensions are kept.
pub(crate) fn in_room<T>((answer, room): (T, Room)) -> Response<T> {
    let mut response = Response::new(answer);
    if room.is_charged() {
        response.extensions_mut().insert(Arc::new(room));
    }
    response
}

/// Copies of an answer's pieces, made as its client reads. A connection would keep the answer itself, with its room, for as long as
/// the client likes. Here the last item is an error once the client stands in the way of others, or pauses too long.
pub(crate) fn in_pieces(
    parts: impl IntoIterator<Item = Bytes, IntoIter: Send + 'static>,
    room: Arc<Room>,
) -> Received<Result<Bytes, Status>> {
    let pieces = parts.into_iter().flat_map(|part| {
        let starts = (0..part.len()).step_by(PIECE_BYTES);
        starts.map(move |at| Bytes::copy_from_slice(&part[at..part.len().min(at + PIECE_BYTES)]))
    });
    produced(1, |out| async move {
        for piece in pieces {
            let mut sent = std::pin::pin!(out.send_in_time(piece));
            while tokio::time::timeout(UNREAD_MAX, &mut sent).await.ok().transpose()?.is_none() {
                if room.is_wanted() {
                    return Err(Limit::Memory.refuse(format!(
                        "polyraft: a large answer was not read for {UNREAD_MAX:?}, and others wait for its memory"
                    )));
                }
            }
        }
        Ok(())
    })
}

/// The memory of one answer, until it is dropped.
pub(crate) struct Room {
    memory: Arc<Memory>,
    keyspace: GroupId,
    turn: Option<Turn>,
    /// What the turn is for.
    bytes: u64,
    tears: u32,
    /// For memory, over all tries.
    waited: Duration,
}

impl Room {
    pub fn new(memory: Arc<Memory>, keyspace: GroupId) -> Self {
        Self { memory, keyspace, turn: None, bytes: 0, tears: 0, waited: Duration::ZERO }
    }

    /// Bytes that the answer may have now.
    pub fn bytes(&self) -> u64 {
        self.bytes.max(SMALL_BYTES)
    }

    /// Whether it holds memory of the keyspace's share.
    pub fn is_charged(&self) -> bool {
        self.turn.is_some()
    }

    /// Of the largest answer.
    pub fn bytes_max(&self) -> u64 {
        self.memory.answer_bytes_max
    }

    /// Refuses an answer that is too large for any room.
    pub fn check(&self, bytes: u64) -> Result<(), Status> {
        self.memory.check(bytes)
    }

    /// Whether others may be waiting for its memory.
    pub fn is_wanted(&self) -> bool {
        self.turn.as_ref().is_some_and(Turn::is_wanted)
    }

    /// Makes room for an answer of `bytes`, without waiting.
    pub fn grow_to(&mut self, bytes: u64) -> Result<(), Stop> {
        if bytes > self.bytes() {
            self.check(bytes)?;
            let more = self.memory.shares.try_turn(self.keyspace, kib(bytes) - kib(self.bytes));
            match (&mut self.turn, more.ok_or(Stop::NoRoom(bytes))?) {
                (Some(turn), more) => turn.merge(more),
                (turn, more) => *turn = Some(more),
            }
            self.bytes = bytes;
        }
        Ok(())
    }

    /// Gives back what the finished answer does not need.
    pub fn shrink_to(&mut self, bytes: u64) {
        self.bytes = if bytes > SMALL_BYTES { self.bytes.min(bytes) } else { 0 };
        self.turn.take_if(|_| self.bytes == 0);
        self.turn.iter_mut().for_each(|turn| turn.shrink_to(kib(self.bytes)));
    }

    /// Returns when the next try may begin. The caller has dropped what it had.
    pub async fn after(&mut self, stop: Stop) -> Result<(), Status> {
        let bytes = match stop {
            Stop::Failed(status) => return Err(status),
            Stop::NoRoom(bytes) => bytes,
            Stop::Torn if self.tears == TEARS_MAX => {
                return Err(Status::unavailable(
                    "polyraft: the keyspace is compacted faster than this range is read; ask for fewer keys at once",
                ));
            }
            Stop::Torn => {
                self.tears += 1;
                return Ok(());
            }
        };
        self.check(bytes)?;
        self.shrink_to(0);
        let bytes = bytes.saturating_mul(GROWTH).min(self.memory.answer_bytes_max);
        let setting = self.memory.setting;
        let (wait, began) = (WAIT_MAX.saturating_sub(self.waited), Instant::now());
        let turn = self.memory.shares.turn_within(self.keyspace, (kib(bytes), wait), || {
            format!(
                "polyraft: other large answers have held the memory for {WAIT_MAX:?} ({setting})"
            )
        });
        let turn = turn.await;
        self.waited += began.elapsed();
        (self.turn, self.bytes) = (Some(turn?), bytes);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[tokio::test(start_paused = true)]
    async fn a_keyspace_that_holds_its_share_holds_up_only_itself() {
        let memory = Arc::new(Memory::new(16 * MIB, u64::MAX));
        let room = |keyspace| Room::new(memory.clone(), GroupId::new(keyspace));
        let (mut first, mut second) = (room(1), room(1));
        assert!(matches!(first.grow_to(16 * MIB + 1), Err(Stop::Failed(_))));
        first.grow_to(16 * MIB).unwrap();
        second.grow_to(8 * MIB).unwrap();
        let stop = second.grow_to(9 * MIB).unwrap_err();
        room(2).grow_to(16 * MIB).unwrap();
        room(1).grow_to(SMALL_BYTES).unwrap();
        assert!(second.after(stop).await.unwrap_err().message().contains("held the memory"));
        first.shrink_to(8 * MIB);
        second.after(Stop::NoRoom(9 * MIB)).await.unwrap();
        assert_eq!(second.bytes(), 16 * MIB);
    }

    #[test]
    fn little_memory_lowers_the_largest_answer_and_all_of_them_together() {
        let memory = Arc::new(Memory::new(256 * MIB, 16 * MIB));
        let [mut first, mut second] = [1, 2].map(|id| Room::new(memory.clone(), GroupId::new(id)));
        assert!(first.check(17 * MIB).unwrap_err().message().contains("limits.memory_bytes"));
        first.grow_to(16 * MIB).unwrap();
        assert!(matches!(second.grow_to(MIB), Err(Stop::NoRoom(_))));
    }

    #[tokio::test(start_paused = true)]
    async fn the_waits_of_one_answer_add_up() {
        let memory = Arc::new(Memory::new(16 * MIB, u64::MAX));
        let [mut first, mut second, mut waiting] =
            [(); 3].map(|()| Room::new(memory.clone(), GroupId::new(1)));
        first.grow_to(16 * MIB).unwrap();
        second.grow_to(8 * MIB).unwrap();
        let began = Instant::now();
        tokio::spawn(async move {
            tokio::time::sleep(WAIT_MAX / 2).await;
            drop(second);
        });
        waiting.after(Stop::NoRoom(MIB)).await.unwrap();
        waiting.after(Stop::NoRoom(9 * MIB)).await.unwrap_err();
        assert_eq!(began.elapsed().as_secs(), WAIT_MAX.as_secs());
    }

    #[tokio::test(start_paused = true)]
    async fn an_answer_that_is_not_read_gives_its_room_to_one_that_waits() {
        let (memory, bytes) = (Arc::new(Memory::new(4 << 20, u64::MAX)), 4 << 20);
        let [mut held, mut next] = [(); 2].map(|()| Room::new(memory.clone(), GroupId::new(1)));
        held.grow_to(bytes).unwrap();
        let mut pieces = in_pieces([vec![0; bytes as usize].into()], Arc::new(held)).0;
        for _ in 0..3 {
            tokio::time::sleep(10 * UNREAD_MAX).await;
            assert_eq!(pieces.recv().await.unwrap().unwrap().len(), PIECE_BYTES);
        }
        let stop =
            next.grow_to(bytes).expect_err("a slow client keeps its room while nobody waits");
        next.after(stop).await.unwrap();
        assert!(pieces.recv().await.unwrap().is_ok() && pieces.recv().await.unwrap().is_err());
    }
}

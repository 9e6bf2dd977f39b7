//! A bank whose accounts are groups. Each keeps what it has sent to each other one in all, and what it has received of that.
//!
//! The books balance if no account has received more than was sent to it. The difference is money on its way.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use polyraft::{
    ApplyContext, ApplyError, GroupHandle, GroupId, Node, NodeId, Response, State, StateMachine,
};
use polyraft_core::split_mix::mix;
use tokio::time::{Instant, sleep};

use crate::sim::nodes::world::{CALM, DEADLINE, FIRST};

pub const TOPIC: &str = "accounts";
pub const PARTITIONS: u32 = 3;
/// A keyspace on named nodes. It and the first group are accounts too.
pub const PINNED: &str = "pinned";
const ACCOUNTS: u8 = PARTITIONS as u8 + 2;

/// A row's key is one of these, and the other account.
const SENT: u8 = b's';
const RECEIVED: u8 = b'r';

/// A command is a key, and what to raise its row to; 0 adds one. Each is also appended to a state file.
pub struct Bank;

fn row(state: &dyn State, key: &[u8]) -> Result<u64, ApplyError> {
    Ok(state.get(key)?.map_or(0, |mut row| row.get_u64()))
}

impl StateMachine for Bank {
    fn apply(
        &mut self,
        state: &mut dyn State,
        _: &ApplyContext,
        command: &[u8],
    ) -> Result<Response, ApplyError> {
        let (key, mut least) = command.split_at(2);
        let (old, least) = (row(state, key)?, least.get_u64());
        let new = Bytes::copy_from_slice(
            &if least == 0 { old + 1 } else { old.max(least) }.to_be_bytes(),
        );
        state.put(key, new.clone())?;
        state.append_to_file(1, &[key, &new])?;
        Ok(Response::Accepted(new))
    }

    /// Each row, as its key and its value. Rows and file must be of one entry.
    fn query(&self, state: &dyn State, _: &[u8]) -> Result<Bytes, ApplyError> {
        let journal = state.read_file(1, 0, usize::MAX)?.unwrap_or_default();
        let last = BTreeMap::from_iter(journal.chunks(10).map(|line| line.split_at(2)));
        let mut rows = Vec::new();
        for key in (0..ACCOUNTS).flat_map(|other| [[SENT, other], [RECEIVED, other]]) {
            let value = state.get(&key)?;
            if value.as_deref() != last.get(&key[..]).copied() {
                return Err(ApplyError::other("a row differs from the journal"));
            }
            rows.extend(key.into_iter().chain(row(state, &key)?.to_be_bytes()));
        }
        Ok(rows.into())
    }
}

/// A command that was acknowledged.
#[derive(Debug, Clone, Copy)]
pub struct Entry {
    pub group: GroupId,
    pub index: u64,
    /// How many were acknowledged before it was sent.
    pub sent_after: usize,
    account: u8,
    key: [u8; 2],
    value: u64,
}

/// Shared by the bank's clients.
#[derive(Default)]
pub struct Books {
    pub nodes: RefCell<BTreeMap<NodeId, Node>>,
    pub acknowledged: RefCell<Vec<Entry>>,
}

type Rows = BTreeMap<(u8, [u8; 2]), u64>;

impl Books {
    fn account(&self, account: u8, turn: u64) -> Option<GroupHandle> {
        let nodes = self.nodes.borrow();
        let node = nodes.values().nth(turn as usize % nodes.len().max(1))?;
        let group = match u32::from(account).checked_sub(PARTITIONS) {
            None => node.partition(node.metadata().topic(TOPIC)?, account.into()),
            Some(0) => node.group_by_id(FIRST),
            Some(_) => node.group(PINNED),
        };
        Some(group?.with_deadline(DEADLINE))
    }

    async fn raise(&self, (account, key): (u8, [u8; 2]), least: u64, turn: u64) -> Option<u64> {
        let group = self.account(account, turn)?;
        let sent_after = self.acknowledged.borrow().len();
        let applied = group.propose([&key[..], &least.to_be_bytes()].concat()).await.ok()?;
        let value = applied.response.body().clone().get_u64();
        let entry = Entry {
            group: group.id(),
            index: applied.index.get(),
            sent_after,
            account,
            key,
            value,
        };
        self.acknowledged.borrow_mut().push(entry);
        Some(value)
    }

    /// One client.
    pub async fn transfer(self: Rc<Self>, seed: u64) {
        for draw in (0..).map(|turn| mix(seed ^ turn)) {
            let [from, to] = [draw >> 8, draw >> 24].map(|it| (it % u64::from(ACCOUNTS)) as u8);
            if let Some(sent) = self.raise((from, [SENT, to]), 0, draw).await {
                self.raise((to, [RECEIVED, from]), sent, draw).await;
            }
            sleep(Duration::from_millis(1 + (draw >> 40) % 100)).await;
        }
    }

    async fn read(&self) -> Rows {
        let (mut rows, mut account, until) = (Rows::new(), 0, Instant::now() + CALM);
        for turn in (0..).take_while(|_| Instant::now() < until) {
            let read = async { Some(self.account(account, turn)?.read(Bytes::new()).await) };
            match read.await {
                Some(Ok(all)) => {
                    rows.extend(
                        all.chunks(10).map(|it| ((account, [it[0], it[1]]), (&it[2..]).get_u64())),
                    );
                    account += 1;
                }
                Some(Err(error @ polyraft::ReadError::Query { .. })) => panic!("{error}"),
                _ => sleep(DEADLINE / 5).await,
            }
            if account == ACCOUNTS {
                return rows;
            }
        }
        panic!("account {account} cannot be read");
    }

    /// The senders' rows that have less than was received, each with that amount. They are read last, so clients may go on.
    async fn deficits(&self) -> Vec<((u8, [u8; 2]), u64)> {
        let (earlier, later) = (self.read().await, self.read().await);
        let received = earlier.into_iter().filter(|((_, key), _)| key[0] == RECEIVED);
        let due = received.map(|((to, [_, from]), amount)| ((from, [SENT, to]), amount));
        due.filter(|(row, amount)| later[row] < *amount).collect()
    }

    pub async fn assert_balanced(&self) {
        assert_eq!(self.deficits().await, [], "money was received that was never sent");
    }

    pub async fn assert_has(&self, entries: &[Entry]) {
        let rows = self.read().await;
        let lost = entries.iter().find(|it| rows[&(it.account, it.key)] < it.value);
        assert!(lost.is_none(), "{lost:?} is lost");
    }

    /// Settles the books after an announced loss. The clients are stopped.
    pub async fn reconcile(&self) {
        self.acknowledged.borrow_mut().clear();
        for turn in 0..20 {
            let deficits = self.deficits().await;
            if deficits.is_empty() {
                return;
            }
            for (row, amount) in deficits {
                self.raise(row, amount, turn).await;
            }
        }
    }
}

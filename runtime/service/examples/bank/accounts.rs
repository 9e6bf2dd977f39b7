//! The state machine of one partition: balances, and an outbox of transfers that other partitions have yet to credit.
//!
//! Promise: every command may be repeated, and has its effect once.

use std::ops::Bound::{Excluded, Included};

use polyraft::typed::{Format, Json, Machine};
use polyraft::{ApplyContext, ApplyError, State, TopicSpec};
use serde::{Deserialize, Serialize};

/// Raise it with each new command or field.
pub const VERSION: u32 = 1;
/// Transfers in one answer.
const OUTBOX_PAGE: usize = 100;

/// Its partitions get five voters once the cluster has as many nodes.
pub fn topic() -> TopicSpec {
    TopicSpec::new("accounts", "bank").partitions(4).voters_max(5)
}

/// `id` tells it from the other transfers of the account `from`.
#[derive(Serialize, Deserialize)]
pub struct Transfer {
    pub id: String,
    pub from: String,
    pub to: String,
    pub amount: u64,
}

#[derive(Serialize, Deserialize)]
pub enum Command {
    /// Gives a new account its first balance.
    Open { account: String, balance: u64 },
    /// Debits `from`, and puts the transfer into the outbox.
    Debit(Transfer),
    /// Credits the transfer with this number in the outbox of the partition `source`. Numbers come in order.
    Credit { source: u32, number: u64, transfer: Transfer },
    /// Takes a transfer out of the outbox.
    Delivered(u64),
}

#[derive(Serialize, Deserialize)]
pub enum Query {
    Balance(String),
    Outbox,
}

#[derive(Default, Serialize, Deserialize)]
pub struct Answer {
    pub balance: u64,
    /// The oldest transfers, each with its number.
    pub outbox: Vec<(u64, Transfer)>,
}

pub struct Accounts;

impl Machine for Accounts {
    type Format = Json;
    type Command = Command;
    type Output = ();
    type Query = Query;
    type Answer = Answer;

    fn machine_version(&self) -> u32 {
        VERSION
    }

    fn apply(
        &mut self,
        state: &mut dyn State,
        _: &ApplyContext,
        command: Command,
    ) -> Result<(), ApplyError> {
        match command {
            Command::Open { account, balance } => {
                if is_first(state, &format!("opened/{account}"))? {
                    deposit(state, &account, balance)?;
                }
            }
            Command::Debit(transfer) => {
                if is_first(state, &format!("debited/{:?}", (&transfer.from, &transfer.id)))? {
                    debit(state, transfer)?;
                }
            }
            Command::Credit { source, number, transfer } => {
                // A new leader repeats what the last one has not marked as delivered.
                let last_credited = format!("credited/{source}");
                if number > get(state, &last_credited)? {
                    put(state, &last_credited, number)?;
                    deposit(state, &transfer.to, transfer.amount)?;
                }
            }
            Command::Delivered(number) => state.delete(outbox_key(number).as_bytes())?,
        }
        Ok(())
    }

    fn query(&self, state: &dyn State, query: Query) -> Result<Answer, ApplyError> {
        let mut answer = Answer::default();
        match query {
            Query::Balance(account) => answer.balance = get(state, &balance_key(&account))?,
            Query::Outbox => {
                let mut rows = Vec::new();
                state.scan(Included(b"outbox/"), Excluded(b"outbox0"), false, &mut |_, row| {
                    rows.push(Json::decode(row));
                    rows.len() < OUTBOX_PAGE
                })?;
                answer.outbox = rows.into_iter().collect::<Result<_, _>>()?;
            }
        }
        Ok(answer)
    }
}

/// A rejection undoes all that its command has written.
fn debit(state: &mut dyn State, transfer: Transfer) -> Result<(), ApplyError> {
    let key = balance_key(&transfer.from);
    let left = get(state, &key)?.checked_sub(transfer.amount);
    put(state, &key, left.ok_or_else(|| ApplyError::reject("the balance is too low"))?)?;
    let number = get(state, "sent")? + 1;
    put(state, "sent", number)?;
    Ok(state.put(outbox_key(number).as_bytes(), Json::encode(&(number, transfer))?)?)
}

fn deposit(state: &mut dyn State, account: &str, amount: u64) -> Result<(), ApplyError> {
    let key = balance_key(account);
    let balance = get(state, &key)?.saturating_add(amount);
    put(state, &key, balance)
}

/// True once for each key.
fn is_first(state: &mut dyn State, key: &str) -> Result<bool, ApplyError> {
    let is_first = get(state, key)? == 0;
    put(state, key, 1)?;
    Ok(is_first)
}

fn balance_key(account: &str) -> String {
    format!("balance/{account}")
}

fn outbox_key(number: u64) -> String {
    format!("outbox/{number:020}")
}

fn get(state: &dyn State, key: &str) -> Result<u64, ApplyError> {
    state.get(key.as_bytes())?.map_or(Ok(0), |row| Json::decode(&row))
}

fn put(state: &mut dyn State, key: &str, value: u64) -> Result<(), ApplyError> {
    Ok(state.put(key.as_bytes(), Json::encode(&value)?)?)
}

//! The state machine of one partition: balances, and an outbox of transfers that other partitions have yet to credit.
//!
//! Promise: every command may be repeated, and has its effect once.

use std::ops::Bound::{Excluded, Included};

use polyraft::typed::{Format, Json, Machine};
use polyraft::{ApplyContext, ApplyError, State, TopicSpec};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// Raise it with each new command or field.
pub const VERSION: u32 = 1;
/// Transfers in one answer.
const OUTBOX_PAGE: usize = 100;

/// Its partitions get five voters once the cluster has as many nodes.
pub fn topic() -> TopicSpec {
    TopicSpec::new("accounts", "bank").partitions(4).voters_max(5)
}

/// Where a debit is in its partition's log. It only rises, even across a restore.
pub type Number = (u64, u32);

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
    Credit { source: u32, number: Number, transfer: Transfer },
    /// Takes a transfer out of the outbox.
    Delivered(Number),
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
    pub outbox: Vec<(Number, Transfer)>,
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
        at: &ApplyContext,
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
                    debit(state, (at.index.get(), at.sub_index), transfer)?;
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
fn debit(state: &mut dyn State, number: Number, transfer: Transfer) -> Result<(), ApplyError> {
    let key = balance_key(&transfer.from);
    let left = get::<u64>(state, &key)?.checked_sub(transfer.amount);
    put(state, &key, left.ok_or_else(|| ApplyError::reject("the balance is too low"))?)?;
    put(state, &outbox_key(number), (number, transfer))
}

fn deposit(state: &mut dyn State, account: &str, amount: u64) -> Result<(), ApplyError> {
    let key = balance_key(account);
    let balance = get::<u64>(state, &key)?.saturating_add(amount);
    put(state, &key, balance)
}

/// True once for each key.
fn is_first(state: &mut dyn State, key: &str) -> Result<bool, ApplyError> {
    let is_first = !get::<bool>(state, key)?;
    put(state, key, true)?;
    Ok(is_first)
}

fn balance_key(account: &str) -> String {
    format!("balance/{account}")
}

fn outbox_key((index, sub_index): Number) -> String {
    format!("outbox/{index:020}/{sub_index:010}")
}

fn get<T: Default + Serialize + DeserializeOwned>(
    state: &dyn State,
    key: &str,
) -> Result<T, ApplyError> {
    state.get(key.as_bytes())?.map_or_else(|| Ok(T::default()), |row| Json::decode(&row))
}

fn put<T: Serialize + DeserializeOwned>(
    state: &mut dyn State,
    key: &str,
    value: T,
) -> Result<(), ApplyError> {
    Ok(state.put(key.as_bytes(), Json::encode(&value)?)?)
}

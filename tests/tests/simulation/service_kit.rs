//! Goal: `ServiceSimulation` passes a sound sharded service, and finds what only shows across groups, duties and restores.
//!
//! Method: a bank whose partitions debit into an outbox, which their leaders deliver. One flaw at a time.

use std::collections::BTreeSet;
use std::error::Error;
use std::ops::Bound::Unbounded;
use std::time::{Duration, UNIX_EPOCH};

use polyraft::testing::{Service, ServiceSimulation};
use polyraft::typed::{CallError, Format, Json, Machine, Typed};
use polyraft::{
    ApplyContext, ApplyError, GroupSpec, LeaderGuard, NoMachine, Node, ProposeError, State,
    StateMachine, TopicError, TopicHandle, TopicSpec,
};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

const ACCOUNTS: [&str; 6] = ["ada", "bo", "cy", "di", "ed", "flo"];
const OPENING_BALANCE: u64 = 1_000;
const PARTITIONS: u32 = 3;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Flaw {
    None,
    DeliversWithoutSession,
    ClockInRestore,
    DropsMoneyInRestore,
    DutyPanics,
    DutyFails,
    UnknownKind,
    FactoryPanics,
}

#[derive(Serialize, Deserialize)]
enum Command {
    Credit { to: String, amount: u64 },
    Transfer { from: String, to: String, amount: u64 },
    Delivered(u64),
}

#[derive(Serialize, Deserialize)]
struct Transfer {
    number: u64,
    to: String,
    amount: u64,
}

#[derive(Default, Serialize, Deserialize)]
struct Books {
    total: u64,
    outbox: Vec<Transfer>,
}

struct Accounts(Flaw);

fn add(state: &mut dyn State, key: &str, amount: i64) -> Result<u64, ApplyError> {
    let before: u64 = state.get(key.as_bytes())?.map_or(Ok(0), |row| Json::decode(&row))?;
    let after = before.checked_add_signed(amount).ok_or(ApplyError::reject("no funds"))?;
    state.put(key.as_bytes(), Json::encode(&after)?)?;
    Ok(after)
}

fn outbox_key(number: u64) -> Vec<u8> {
    format!("outbox/{number:020}").into_bytes()
}

impl Machine for Accounts {
    type Format = Json;
    type Command = Command;
    type Output = ();
    type Query = ();
    type Answer = Books;

    fn apply(
        &mut self,
        state: &mut dyn State,
        _: &ApplyContext,
        command: Command,
    ) -> Result<(), ApplyError> {
        match command {
            Command::Credit { to, amount } => {
                add(state, &format!("account/{to}"), amount as i64)?;
            }
            Command::Transfer { from, to, amount } => {
                add(state, &format!("account/{from}"), -(amount as i64))?;
                let number = add(state, "number", 1)?;
                state.put(&outbox_key(number), Json::encode(&Transfer { number, to, amount })?)?;
            }
            Command::Delivered(number) => state.delete(&outbox_key(number))?,
        }
        Ok(())
    }

    fn query(&self, state: &dyn State, (): ()) -> Result<Books, ApplyError> {
        let mut books = Books::default();
        state.scan(Unbounded, Unbounded, false, &mut |key, row| {
            if key.starts_with(b"account/") {
                books.total += serde_json::from_slice::<u64>(row).expect("a balance");
            } else if key.starts_with(b"outbox/") {
                books.outbox.push(Json::decode(row).expect("a transfer"));
            }
            true
        })?;
        Ok(books)
    }

    fn after_restore(&mut self, state: &mut dyn State, _: &ApplyContext) -> Result<(), ApplyError> {
        match self.0 {
            Flaw::ClockInRestore => {
                let now = UNIX_EPOCH.elapsed().expect("after 1970").as_secs();
                state.put(b"restored", Json::encode(&now)?)?;
            }
            Flaw::DropsMoneyInRestore => state.delete(b"account/ada")?,
            _ => {
                let restore = state.last_restore().expect("it is being told of one");
                state.put(b"restored", Json::encode(&restore.kept_upto.get())?)?;
            }
        }
        Ok(())
    }
}

struct Bank {
    flaw: Flaw,
    transfers: usize,
}

async fn accounts(node: &Node) -> Result<TopicHandle, TopicError> {
    let topic =
        node.ensure_topic(TopicSpec::new("accounts", "bank").partitions(PARTITIONS)).await?;
    Ok(topic.with_deadline(Duration::from_secs(60)))
}

impl Bank {
    /// Delivers a partition's outbox in order.
    async fn deliver(
        &self,
        topic: &TopicHandle,
        leader: LeaderGuard,
        index: u32,
    ) -> Result<(), Box<dyn Error + Send + Sync>> {
        assert!(self.flaw != Flaw::DutyPanics, "out of stamps");
        let (own, session) = (leader.group().typed::<Accounts>(), format!("from-{index}"));
        loop {
            let outbox = own.read(&()).await?.outbox;
            if outbox.is_empty() {
                sleep(Duration::from_millis(100)).await;
            }
            for Transfer { number, to, amount } in outbox {
                let mut target = topic.partition_for(&to)?;
                if self.flaw != Flaw::DeliversWithoutSession {
                    target.open_session(&session).await?;
                    target = target.with_session(&session, number);
                }
                match target.typed::<Accounts>().propose(&Command::Credit { to, amount }).await {
                    // An earlier leader has delivered it, and a later one too.
                    Err(CallError::Propose(ProposeError::StaleSequence { .. })) => {}
                    delivered => delivered?,
                }
                own.propose(&Command::Delivered(number)).await?;
            }
        }
    }
}

async fn books(topic: &TopicHandle) -> Result<Books, Box<dyn Error>> {
    let mut all = Books::default();
    for partition in topic.partitions()? {
        let books = partition.typed::<Accounts>().read(&()).await?;
        all.total += books.total;
        all.outbox.extend(books.outbox);
    }
    Ok(all)
}

impl Service for Bank {
    fn machine(&self, _: &GroupSpec) -> Box<dyn StateMachine> {
        match self.flaw {
            Flaw::UnknownKind => Box::new(NoMachine::new("no bank here")),
            Flaw::FactoryPanics => panic!("no vault"),
            flaw => Box::new(Typed(Accounts(flaw))),
        }
    }

    async fn duties(&self, node: Node) -> Result<(), Box<dyn Error>> {
        if self.flaw == Flaw::DutyFails {
            return Err("no stamps".into());
        }
        let topic = accounts(&node).await?;
        topic.lead(|leader, index| self.deliver(&topic, leader, index)).await;
        Ok(())
    }

    async fn set_up(&self, node: Node) -> Result<(), Box<dyn Error>> {
        let topic = accounts(&node).await?;
        assert!(BTreeSet::from(ACCOUNTS.map(|it| topic.index_for(it))).len() > 1);
        for account in ACCOUNTS {
            let credit = Command::Credit { to: account.into(), amount: OPENING_BALANCE };
            topic.partition_for(account)?.typed::<Accounts>().propose(&credit).await?;
        }
        Ok(())
    }

    async fn work(&self, node: Node) -> Result<(), Box<dyn Error>> {
        let topic = accounts(&node).await?;
        let mut turn = 0;
        while turn < self.transfers {
            let [from, to] = [turn, turn + 1 + turn / 6].map(|at| ACCOUNTS[at % ACCOUNTS.len()]);
            let amount = 1 + turn as u64 % 17;
            let transfer = Command::Transfer { from: from.into(), to: to.into(), amount };
            match topic.partition_for(from)?.typed::<Accounts>().propose(&transfer).await {
                Ok(()) => turn += 1,
                // The total stays the same even if this repeats a transfer.
                Err(CallError::Propose(_)) => sleep(Duration::from_millis(100)).await,
                Err(other) => return Err(other.into()),
            }
        }
        Ok(())
    }

    async fn check(&self, node: Node) -> Result<(), Box<dyn Error>> {
        let topic = accounts(&node).await?;
        while !books(&topic).await?.outbox.is_empty() {
            sleep(Duration::from_millis(500)).await;
        }
        // Read again: a credit may have come between the reads of two partitions.
        let total = books(&topic).await?.total;
        let expected = OPENING_BALANCE * ACCOUNTS.len() as u64;
        match total == expected {
            true => Ok(()),
            false => Err(format!("the bank has {total}, not {expected}").into()),
        }
    }
}

fn bank(flaw: Flaw, transfers: usize) -> ServiceSimulation<Bank> {
    ServiceSimulation::new(Bank { flaw, transfers }).seeds(0..1)
}

#[track_caller]
fn assert_reports(simulation: ServiceSimulation<Bank>, parts: &[&str]) {
    let report = simulation.try_run().expect_err("a failure").to_string();
    assert!(parts.iter().all(|part| report.contains(part)), "not all of {parts:?} in:\n{report}");
}

#[test]
fn a_sound_bank_meets_every_fault_and_repeats() {
    let simulation = bank(Flaw::None, 60).seeds(0..4);
    let summary = simulation.try_run().unwrap();
    let counts = [summary.crashes, summary.partitions, summary.leader_changes, summary.snapshots];
    assert!(counts.iter().all(|count| *count > 0), "{summary:?}");
    assert!(summary.restores_of_running_work > 0, "{summary:?}");
    assert_eq!(simulation.try_run(), Ok(summary));
}

#[test]
fn a_credit_that_is_repeated_after_a_leader_change_is_found() {
    let simulation = bank(Flaw::DeliversWithoutSession, 60).seeds(0..10);
    assert_reports(simulation, &["the check failed: the bank has 6"]);
}

#[test]
fn a_clock_in_a_restore_is_found() {
    let parts = ["`after_restore` has two results", "of kind \"bank\"", "reads the clock"];
    assert_reports(bank(Flaw::ClockInRestore, 3), &parts);
}

#[test]
fn the_invariant_is_checked_after_a_restore() {
    assert_reports(bank(Flaw::DropsMoneyInRestore, 3), &["the check after a restore failed"]);
}

#[test]
fn duties_that_panic_or_keep_failing_are_reported() {
    assert_reports(bank(Flaw::DutyPanics, 3), &["the duties of node", "panicked: out of stamps"]);
    let failing = bank(Flaw::DutyFails, 3).time_limit(Duration::from_secs(60));
    assert_reports(failing, &["the check did not end within 60s", "have failed: no stamps"]);
}

#[test]
fn a_refused_group_is_reported_with_its_reason() {
    assert_reports(bank(Flaw::UnknownKind, 3), &["`open` failed", "no bank here"]);
    assert_reports(bank(Flaw::FactoryPanics, 3), &["the factory panicked: no vault"]);
}

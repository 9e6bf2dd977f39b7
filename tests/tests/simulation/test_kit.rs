//! Goal: `polyraft::testing` passes sound machines, and names what is wrong with others.
//!
//! Method: one small machine, with one flaw at a time.

use std::collections::{BTreeSet, HashSet};
use std::error::Error;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use polyraft::testing::{Failure, MemoryState, Simulation, check};
use polyraft::{
    ApplyContext, ApplyError, GroupHandle, LogIndex, OwnStorage, Response, State, StateMachine,
};
use polyraft_server::messages::etcdserverpb::{CompactionRequest, DeleteRangeRequest, PutRequest};
use polyraft_server::messages::keyspace::Command;
use polyraft_server::messages::keyspace::command::Kind;
use polyraft_server::mvcc::Keyspace;
use prost::Message;
use tokio::time::Instant;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Flaw {
    None,
    WritesSeconds,
    EmitsInHashOrder,
    EmitsTwoInHashOrder,
    NeverLoads,
    NeverClears,
    CachesRejected,
    UnansweredDiffers,
    OmitsSmallAnswer,
    Panics,
    Fails,
    OwnStorage,
    RestoreWritesSeconds,
    RestoreFails,
}

/// A set of names with a cache. It rejects the name "bad"; a query counts the names.
struct Names {
    flaw: Flaw,
    cache: BTreeSet<Vec<u8>>,
}

fn names(flaw: Flaw) -> impl Fn() -> Names {
    move || Names { flaw, cache: BTreeSet::new() }
}

impl StateMachine for Names {
    fn open(&mut self, state: &dyn State) -> Result<(), ApplyError> {
        match self.flaw {
            Flaw::NeverLoads => return Ok(()),
            Flaw::NeverClears => {}
            _ => self.cache.clear(),
        }
        Ok(state.scan(Unbounded, Unbounded, false, &mut |name, _| {
            self.cache.insert(name.to_vec());
            true
        })?)
    }

    fn apply(
        &mut self,
        state: &mut dyn State,
        context: &ApplyContext,
        name: &[u8],
    ) -> Result<Response, ApplyError> {
        let mut time = context.time_ms;
        match self.flaw {
            Flaw::WritesSeconds => time = UNIX_EPOCH.elapsed().expect("after 1970").as_secs(),
            Flaw::EmitsInHashOrder => {
                state.emit((b'a'..=b'z').collect::<HashSet<_>>().into_iter().collect())?
            }
            Flaw::EmitsTwoInHashOrder => state.emit(HashSet::from([1, 2]).into_iter().collect())?,
            Flaw::CachesRejected => _ = self.cache.insert(name.to_vec()),
            Flaw::Panics => panic!("out of ink"),
            Flaw::Fails => return Err(ApplyError::Decode { what: "no name".into() }),
            _ => {}
        }
        state.put(name, time.to_string().into())?;
        state.emit(Bytes::copy_from_slice(name))?;
        if name == b"bad" {
            return Err(ApplyError::reject("a bad name"));
        }
        self.cache.insert(name.to_vec());
        self.query(state, b"").map(Response::Accepted)
    }

    fn apply_unanswered(
        &mut self,
        state: &mut dyn State,
        context: &ApplyContext,
        name: &[u8],
    ) -> Result<Option<Response>, ApplyError> {
        let name = if self.flaw == Flaw::UnansweredDiffers { b"other" } else { name };
        let response = self.apply(state, context, name)?;
        Ok((self.flaw != Flaw::OmitsSmallAnswer || !response.is_accepted()).then_some(response))
    }

    fn query(&self, _: &dyn State, _: &[u8]) -> Result<Bytes, ApplyError> {
        Ok(self.cache.len().to_string().into())
    }

    fn after_restore(
        &mut self,
        state: &mut dyn State,
        at: &ApplyContext,
    ) -> Result<(), ApplyError> {
        let restore = state.last_restore().expect("it is being told of one");
        assert!(restore.kept_upto < restore.resumed_after && restore.resumed_after < at.index);
        match self.flaw {
            Flaw::RestoreWritesSeconds => {
                let now = UNIX_EPOCH.elapsed().expect("after 1970").as_secs();
                Ok(state.put(b"restored", now.to_string().into())?)
            }
            Flaw::RestoreFails => Err(ApplyError::reject("no restores")),
            _ => Ok(()),
        }
    }

    fn own_storage(&mut self) -> Option<&mut dyn OwnStorage> {
        if self.flaw == Flaw::OwnStorage { Some(self) } else { None }
    }
}

impl OwnStorage for Names {
    fn durable(&self) -> LogIndex {
        LogIndex::ZERO
    }
    fn begin(&mut self) {}
    fn rollback(&mut self) {}
    fn persist(&mut self, _: LogIndex) -> Result<(), ApplyError> {
        Ok(())
    }
}

type Outcome = Result<(), Box<dyn Error>>;

async fn add(group: &GroupHandle, names: &[&str]) -> Outcome {
    let names: Vec<Bytes> = names.iter().map(|name| name.to_string().into()).collect();
    group.propose_atomic(names).await?;
    Ok(())
}

/// Ends with two names, after a refused key and a rollback.
async fn short_workload(group: GroupHandle) -> Outcome {
    for names in [&["a"][..], &["b"], &[""], &["c", "bad"]] {
        add(&group, names).await?;
    }
    group.read("count").await?;
    Ok(())
}

fn simulation(flaw: Flaw) -> Simulation {
    Simulation::new(names(flaw)).seeds(7..8)
}

#[track_caller]
fn assert_reports<T>(result: Result<T, Failure>, parts: &[&str]) {
    let report = result.err().expect("a failure").to_string();
    assert!(parts.iter().all(|part| report.contains(part)), "not all of {parts:?} in:\n{report}");
}

#[test]
fn fifty_proposals_meet_every_fault_and_repeat() {
    const SEEDS: u64 = 6;
    let run = || {
        let mut times = Vec::new();
        let summary = simulation(Flaw::None).seeds(0..SEEDS).try_run(async |group: GroupHandle| {
            let start = Instant::now();
            for number in 1..=50 {
                add(&group, &[&number.to_string()]).await?;
                times.push(start.elapsed());
            }
            assert_eq!(group.read("count").await?, "50");
            Ok(())
        });
        (summary.unwrap(), times)
    };
    let (summary, times) = run();
    let counts = [summary.crashes, summary.partitions, summary.leader_changes, summary.snapshots];
    assert!(counts.iter().all(|count| *count >= SEEDS), "{summary:?}");
    assert_eq!(run(), (summary, times));
}

#[test]
fn a_sound_machine_passes_with_rollbacks_and_reads() {
    simulation(Flaw::None).seeds(0..3).run(async |group: GroupHandle| {
        for _ in 0..10 {
            short_workload(group.clone()).await?;
        }
        Ok(())
    });
}

#[test]
fn reads_outlast_every_fault() {
    simulation(Flaw::None).seeds(0..4).run(async |group: GroupHandle| {
        for _ in 0..50 {
            group.read("count").await?;
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        Ok(())
    });
}

#[test]
fn a_clock_in_whole_seconds_is_found() {
    let parts = ["command b\"a\"", "put b\"a\"", "reads the clock", "SIMULATION_SEED=7"];
    assert_reports(simulation(Flaw::WritesSeconds).try_run(short_workload), &parts);
}

#[test]
fn a_restore_that_reads_the_clock_or_fails_is_found() {
    let parts = ["`after_restore` has two results", "put b\"restored\"", "reads the clock"];
    assert_reports(simulation(Flaw::RestoreWritesSeconds).try_run(short_workload), &parts);
    let parts = ["`after_restore` failed", "no restores"];
    assert_reports(check(names(Flaw::RestoreFails), ["a"]), &parts);
}

#[test]
fn the_order_of_a_hash_map_is_found() {
    let parts = ["command b\"a\"", "emitted", "iterates over a `HashMap`"];
    assert_reports(simulation(Flaw::EmitsInHashOrder).try_run(short_workload), &parts);
}

/// Each replay has the same order in half of the cases.
#[test]
fn the_order_of_a_small_hash_map_is_not_taken_for_another_flaw() {
    let reports = (0..40).filter_map(|_| check(names(Flaw::EmitsTwoInHashOrder), ["a"]).err());
    let causes = reports.map(|report| report.to_string().contains("iterates over a `HashMap`"));
    assert_eq!(causes.collect::<BTreeSet<_>>(), [true].into());
}

#[test]
fn data_that_a_restart_or_snapshot_loses_is_found() {
    let parts = ["command b\"b\"", "answered b\"2\"", "answered b\"1\"", "stale derived data"];
    assert_reports(simulation(Flaw::NeverLoads).try_run(short_workload), &parts);
}

#[test]
fn data_that_outlives_a_rollback_is_found_by_a_query() {
    let parts = ["query b\"count\"", "answered b\"3\"", "answered b\"2\"", "stale derived data"];
    assert_reports(simulation(Flaw::NeverClears).try_run(short_workload), &parts);
    simulation(Flaw::NeverClears).ignore_queries().run(async |group: GroupHandle| {
        add(&group, &["c", "bad"]).await?;
        assert_eq!(group.read("count").await?, "1");
        Ok(())
    });
}

#[test]
#[should_panic(expected = "panicked: out of ink")]
fn a_panic_of_the_machine_is_reported() {
    simulation(Flaw::Panics).run(short_workload);
}

#[test]
fn a_workload_that_fails_panics_or_never_ends_is_reported() {
    let simulation = simulation(Flaw::None).time_limit(Duration::from_secs(2));
    assert_reports(simulation.try_run(async |_| Err("wrong".into())), &["seed 7", "failed: wrong"]);
    assert_reports(simulation.try_run(async |_| panic!("wrong")), &["seed 7", "panicked: wrong"]);
    let endless = simulation.try_run(async |group: GroupHandle| {
        loop {
            group.read_stale("count").await?;
        }
    });
    assert_reports(endless, &["did not end within 2s"]);
}

#[test]
fn own_storage_is_refused() {
    assert_reports(simulation(Flaw::OwnStorage).try_run(short_workload), &["own storage"]);
    assert_reports(check(names(Flaw::OwnStorage), ["a"]), &["own storage"]);
}

#[tokio::test]
async fn an_outer_runtime_is_refused() {
    assert_reports(simulation(Flaw::None).try_run(short_workload), &["use #[test]"]);
}

#[test]
fn the_check_rolls_back_and_names_flaws() {
    let check = |flaw| check(names(flaw), ["a", "", "bad", "b"]);
    let state = check(Flaw::None).unwrap();
    assert_eq!(state.rows().len(), 2);
    assert_eq!(state.emitted(), ["a", "b"]);
    assert_reports(check(Flaw::CachesRejected), &["command b\"b\" at index 1.3", "stale"]);
    assert_reports(check(Flaw::UnansweredDiffers), &["apply_unanswered", "put b\"other\""]);
    assert_reports(check(Flaw::OmitsSmallAnswer), &["apply_unanswered", "answered b\"1\""]);
    assert_reports(check(Flaw::Fails), &["command b\"a\"", "cannot decode: no name"]);
}

#[test]
fn crossed_bounds_scan_nothing() {
    let (mut state, a, b) = (MemoryState::default(), &b"a"[..], &b"b"[..]);
    state.put(a, Bytes::new()).unwrap();
    for (from, to) in [(Included(b), Included(a)), (Excluded(a), Excluded(a))] {
        state.scan(from, to, false, &mut |key, _| panic!("visited {key:?}")).unwrap();
    }
}

/// EM-3: the server's keyspace conforms, over puts, deletions, compactions and refusals.
#[test]
fn the_keyspace_conforms() {
    let commands = (0..400_i64).map(|n| {
        let key = Bytes::from(format!("key-{}", n * 7 % 23));
        let kind = match n % 9 {
            7 => Kind::DeleteRange(DeleteRangeRequest { key, ..Default::default() }),
            8 => Kind::Compact(CompactionRequest { revision: n / 3, ..Default::default() }),
            _ => Kind::Put(PutRequest { key, value: n.to_string().into(), ..Default::default() }),
        };
        Bytes::from(Command { kind: Some(kind), ..Command::default() }.encode_to_vec())
    });
    let state = check(Keyspace::default, commands).unwrap();
    assert!(!state.rows().is_empty());
}

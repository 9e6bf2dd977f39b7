//! Goal: a row that the disk hides or brings back is damage. Method: each row in turn, at a start and in a running machine.

use bytes::Bytes;

use super::*;
use crate::cluster::cluster_version::WITH_REGISTRY_SUM;
use crate::cluster::registry::feed::Reader;
use crate::ports::state_machine::{ApplyError, StateError};

/// A registry of several pages, and its rows before each group was changed.
fn at_version(version: u32) -> (Log, Rows) {
    let mut log = bootstrapped(3);
    log.apply(&Command::RaiseVersion { version, nodes: (1..=3).map(node).collect() }).unwrap();
    let groups = ["a", "b", "c", "d"].map(|name| log.apply(&add(name, on(&[1]))).unwrap().group);
    let earlier = log.rows.clone();
    for group in groups.into_iter().flatten() {
        log.apply(&Command::MoveGroup { group, placement: on(&[2, 3]) }).unwrap();
    }
    (log, earlier)
}

/// Copies of `rows` in which one row is missing, or is as it was `earlier`.
fn damaged(rows: &Rows, earlier: &Rows) -> Vec<Rows> {
    let with = |key: &Vec<u8>, value: Option<&Bytes>| {
        let mut rows = rows.clone();
        rows.0.remove(key);
        rows.0.extend(value.map(|value| (key.clone(), value.clone())));
        rows
    };
    let copies = rows.0.keys().flat_map(|key| [with(key, None), with(key, earlier.0.get(key))]);
    let copies = Vec::from_iter(copies.filter(|copy| copy != rows));
    assert!(copies.len() > rows.0.len(), "no row is stale");
    copies
}

fn is_damage(result: Result<(), ApplyError>) -> bool {
    matches!(result, Err(ApplyError::State(StateError::Storage(error))) if error.is_damage())
}

fn read_all(machine: &RegistryMachine, rows: &Rows) -> Result<(), ApplyError> {
    let mut reader = Reader::new(0);
    while let Some(position) = reader.position() {
        reader.take(machine.query(rows, &position.encode())?).unwrap();
    }
    Ok(())
}

#[test]
fn rows_that_do_not_add_up_are_not_loaded() {
    let (log, earlier) = at_version(WITH_REGISTRY_SUM);
    RegistryMachine::default().open(&log.rows).unwrap();
    for rows in damaged(&log.rows, &earlier) {
        assert!(is_damage(RegistryMachine::default().open(&rows)), "{rows:?}");
    }
}

#[test]
fn rows_that_change_under_a_running_machine_are_not_served() {
    for version in [WITH_REGISTRY_SUM - 1, WITH_REGISTRY_SUM] {
        let (log, earlier) = at_version(version);
        read_all(&log.machine, &log.rows).unwrap();
        for rows in damaged(&log.rows, &earlier) {
            assert!(is_damage(read_all(&log.machine, &rows)), "{rows:?}");
        }
    }
}

/// Replicas of the previous release must have the same rows.
#[test]
fn the_sum_is_written_from_the_raise_on() {
    let (mut log, _) = at_version(WITH_REGISTRY_SUM - 1);
    let sum = |log: &Log| codec::decode_sum(&log.rows.0[&b"c"[..]]).unwrap();
    assert_eq!(sum(&log), None);
    log.machine.open(&log.rows).unwrap();
    let nodes = (1..=3).map(node).collect();
    log.apply(&Command::RaiseVersion { version: WITH_REGISTRY_SUM, nodes }).unwrap();
    assert!(sum(&log).is_some());
    log.machine.open(&log.rows).unwrap();
}

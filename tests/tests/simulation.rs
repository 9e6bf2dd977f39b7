//! Goal: whatever fails, the core keeps its promises, and the simulator would notice if it did not.
//!
//! Method: seeds; see `polyraft_tests::sim::core`. More of them:
//! `cargo run --release -p polyraft-tests --bin sim -- --seed 1 --count 10000`.

use std::fmt::Debug;

use polyraft_tests::sim::core::{self, Counts, controls};
use polyraft_tests::sim::host::Sabotage;
use polyraft_tests::sim::nodes::faults;
use polyraft_tests::{copy_sim, founding_sim, reconciler_sim};

/// Seeds in one test run.
const SEEDS: u64 = 200;
/// Every count of a test run must exceed this: a fault that never happens proves nothing.
const QUIET: u64 = 20;

#[test]
fn seeds_hold_every_invariant() {
    let mut totals = Counts::default();
    for seed in 1..=SEEDS {
        let report = core::run(seed, None, false);
        totals.add(&report.counts);
        if let Some(failure) = report.failure {
            panic!("seed {seed}: {failure}\n  {}", core::rerun(seed));
        }
    }
    println!("{SEEDS} seeds: {totals:?}");
    let quiet: Vec<_> = totals.all().into_iter().filter(|(_, count)| *count <= QUIET).collect();
    assert!(quiet.is_empty(), "the storm is too quiet to prove anything: {quiet:?}");
}

#[test]
fn a_seed_replays_to_the_last_message() {
    for seed in 1_000..1_010 {
        let first = core::run(seed, None, false);
        assert_eq!(first, core::run(seed, None, false));
    }
}

/// Negative controls: each deliberately broken shell is noticed.
#[test]
fn every_sabotage_is_noticed() {
    let detections = Sabotage::ALL.map(controls::detect);
    println!("{}", controls::table(&detections));
    for detection in detections {
        assert!(detection.seeds.is_some(), "{:?} is not noticed", detection.sabotage);
    }
}

/// Goal: no acknowledged write is lost from view when nodes are added in the files and restarted in any order,
/// with crashes, cut links and a node wiped halfway. Method: seeds; see `polyraft_tests::founding_sim`.
#[test]
fn clusters_that_grow_lose_nothing_from_view() {
    const SEEDS: u64 = 1_000;
    let mut totals = founding_sim::Counts::default();
    for seed in 1..=SEEDS {
        match founding_sim::run(seed, None, false) {
            Ok(counts) => totals.add(&counts),
            Err(failure) => panic!("seed {seed}: {failure}"),
        }
    }
    println!("{SEEDS} seeds: {totals:?}");
    let quiet: Vec<_> = totals.all().into_iter().filter(|(_, count)| *count <= QUIET).collect();
    assert!(quiet.is_empty(), "the storm is too quiet to prove anything: {quiet:?}");
}

/// Fails unless a seed up to `seeds_max` fails; prints which.
fn assert_noticed<T>(sabotage: impl Debug, seeds_max: u64, run: impl Fn(u64) -> Result<T, String>) {
    let caught = (1..=seeds_max).find_map(|seed| Some((seed, run(seed).err()?)));
    let (seed, failure) = caught.unwrap_or_else(|| panic!("{sabotage:?} goes unnoticed"));
    println!("{sabotage:?}: caught by seed {seed}: {failure}");
}

#[test]
fn every_broken_way_to_found_groups_is_noticed() {
    for sabotage in founding_sim::Sabotage::ALL {
        assert_noticed(sabotage, 20_000, |seed| founding_sim::run(seed, Some(sabotage), false));
    }
}

/// Fails if a seed does, or if one of `needed` happens too rarely.
fn assert_hold(seeds: u64, needed: &[&str], run: impl Fn(u64) -> Result<faults::Counts, String>) {
    let mut totals = faults::Counts::default();
    for seed in 1..=seeds {
        totals.add_all(&run(seed).unwrap_or_else(|failure| panic!("seed {seed}: {failure}")));
    }
    println!("{seeds} seeds: {totals:?}");
    let quiet: Vec<_> = needed.iter().filter(|what| totals.of(what) <= QUIET).collect();
    assert!(quiet.is_empty(), "the storm is too quiet to prove anything: {quiet:?}");
}

/// Goal: reconcilers carry out every wish, and no replica that is needed is deleted, forgotten or made twice. Method:
/// seeds; see `polyraft_tests::reconciler_sim`.
#[test]
fn reconcilers_carry_out_every_wish_and_lose_nothing() {
    let needed = ["wipe", "crash", "cut", "replica made", "replica deleted", "change of members"];
    assert_hold(200, &needed, |seed| reconciler_sim::run(seed, None, false));
}

#[test]
fn every_broken_reconciler_is_noticed() {
    for sabotage in reconciler_sim::Sabotage::ALL {
        assert_noticed(sabotage, 100, |seed| reconciler_sim::run(seed, Some(sabotage), false));
    }
}

/// Goal: a copy takes the place of a state and its log whatever happens in between, and nobody needs copies for ever.
/// Method: seeds; see `polyraft_tests::copy_sim`.
#[test]
fn copies_take_the_place_of_state_and_log() {
    let needed = ["copy begun", "copy installed", "crash", "election", "committed"];
    assert_hold(100, &needed, |seed| copy_sim::run(seed, None, false));
}

#[test]
fn every_broken_way_to_install_a_copy_is_noticed() {
    for sabotage in copy_sim::Sabotage::ALL {
        assert_noticed(sabotage, 500, |seed| copy_sim::run(seed, Some(sabotage), false));
    }
}

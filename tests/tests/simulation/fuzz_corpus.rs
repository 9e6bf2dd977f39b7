//! Every target on its corpus: real encodings, what the fuzzer has found, and each of them damaged.

use std::path::Path;

use polyraft_tests::fuzz::TARGETS;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

/// Damaged copies of each input.
const DAMAGED: usize = 500;

/// Cuts the end off or changes a few bytes.
fn damage(input: &[u8], random: &mut StdRng) -> Vec<u8> {
    let mut damaged = input.to_vec();
    if random.random_ratio(1, 4) {
        damaged.truncate(random.random_range(0..=input.len()));
    }
    for _ in 0..random.random_range(0..4) {
        if let Some(last) = damaged.len().checked_sub(1) {
            damaged[random.random_range(0..=last)] = random.random();
        }
    }
    damaged
}

#[test]
fn every_target_holds_on_its_corpus() {
    let corpora = Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz/corpus");
    let mut random = StdRng::seed_from_u64(1);
    for target in TARGETS {
        let files = std::fs::read_dir(corpora.join(target.name)).expect("a target has a corpus");
        let mut paths: Vec<_> = files.map(|file| file.expect("it is listed").path()).collect();
        assert!(!paths.is_empty(), "the corpus of {} is empty", target.name);
        paths.sort();
        for path in paths {
            // Printed if the target panics.
            println!("{}", path.display());
            let input = std::fs::read(&path).expect("it is readable");
            (target.run)(&input);
            for _ in 0..DAMAGED {
                let damaged = damage(&input, &mut random);
                println!("  {damaged:02x?}");
                (target.run)(&damaged);
            }
        }
    }
}

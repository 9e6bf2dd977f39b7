//! Points the ledger, the kills and the power cuts at etcd, which syncs what it acknowledges. A checker that finds a
//! violation there is wrong. That it finds real losses is shown by `power_cut --control eatmydata`.
//!
//! ```text
//! calibrate [--cycles N] [--seed S] [--clients K] [--binary FILE] [--dir DIR]
//! three processes, a disk each → load → fault → serving again, progress → verify → next fault
//! ```
//!
//! Faults in turn: the power of all disks, kill -9 of one process, of all, the power of one disk.
//! Three replicas and default settings. Needs root, loop devices and `mkfs.ext4`.

use std::collections::BTreeSet;
use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Instant;

use polyraft_etcd_client_tests::arguments::Arguments;
use polyraft_etcd_client_tests::dice::Dice;
use polyraft_etcd_client_tests::disk::{DISK_BYTES, Disk, FileSystem};
use polyraft_etcd_client_tests::etcd_process::EtcdCluster;
use polyraft_etcd_client_tests::ledger;
use polyraft_etcd_client_tests::load::Load;
use polyraft_etcd_client_tests::node_process::wait_until_serving;
use polyraft_etcd_client_tests::outcome;
use polyraft_etcd_client_tests::verify::{Violation, verify};

/// Puts acknowledged before each fault, at least.
const PUTS_BEFORE: u64 = 200;

#[tokio::main]
async fn main() -> ExitCode {
    outcome::exit_code("calibrate", run().await)
}

/// What is done in one cycle.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    KillOne,
    KillAll,
    CutOne,
    CutAll,
}

impl Fault {
    const ALL: [Self; 4] = [Self::CutAll, Self::KillOne, Self::KillAll, Self::CutOne];

    fn describe(self) -> &'static str {
        match self {
            Self::KillOne => "kill -9 of one process",
            Self::KillAll => "kill -9 of all processes",
            Self::CutOne => "power cut of one disk",
            Self::CutAll => "power cut of all disks",
        }
    }

    fn is_cut(self) -> bool {
        matches!(self, Self::CutOne | Self::CutAll)
    }

    fn is_whole(self) -> bool {
        matches!(self, Self::KillAll | Self::CutAll)
    }
}

/// What one kind of fault did.
#[derive(Debug, Clone, Copy, Default)]
struct Tally {
    cycles: u64,
    acknowledged: u64,
    unknown: u64,
    lost: usize,
    others: usize,
}

/// Whether no violation was found.
async fn run() -> Result<bool, Box<dyn Error>> {
    let known = ["binary", "cycles", "seed", "clients", "dir"];
    let arguments = Arguments::parse(std::env::args().skip(1), &known)?;
    if !rustix::process::geteuid().is_root() {
        return Err("needs root: it mounts file systems of its own".into());
    }
    let (cycles, seed) = (arguments.get_or("cycles", 20_u64)?, arguments.get_or("seed", 1)?);
    let clients = arguments.get_or("clients", 16)?;
    let scratch = tempfile::tempdir()?;
    let dir = std::path::absolute(arguments.get_or("dir", scratch.path().to_path_buf())?)?;
    std::fs::create_dir_all(&dir)?;
    let mut rig = Rig::prepare(&arguments, &dir)?;
    rig.start().await?;
    let (mut tallies, mut dice, began) = ([Tally::default(); 4], Dice::new(seed), Instant::now());
    for cycle in 0..cycles {
        let kind = (cycle % 4) as usize;
        rig.cycle(Fault::ALL[kind], clients, &mut dice, &mut tallies[kind]).await?;
    }
    for (fault, tally) in Fault::ALL.iter().zip(&tallies) {
        println!(
            "{:26} {:4} cycles, {:7} acknowledged, {:5} unknown, {:6} lost, {:4} other violations",
            fault.describe(),
            tally.cycles,
            tally.acknowledged,
            tally.unknown,
            tally.lost,
            tally.others
        );
    }
    let is_clean = tallies.iter().all(|tally| (tally.lost, tally.others) == (0, 0));
    println!(
        "calibrate: etcd, which must be clean: {}; seed {seed}, {cycles} cycles, {:.0} s",
        if is_clean { "as known" } else { "NOT as known" },
        began.elapsed().as_secs_f64()
    );
    Ok(is_clean && cycles > 0)
}

/// etcd on three disks.
struct Rig {
    // Processes end before their disks are unmounted.
    etcd: EtcdCluster,
    disks: Vec<Disk>,
    ledger: PathBuf,
    /// Violations that an earlier cycle has been charged with.
    known: BTreeSet<String>,
}

impl Rig {
    fn prepare(arguments: &Arguments, dir: &Path) -> Result<Self, Box<dyn Error>> {
        let etcd = EtcdCluster::prepare(&arguments.get_or("binary", PathBuf::from("etcd"))?, dir)?;
        let disks = Disk::create_three(
            FileSystem::Ext4,
            dir,
            |at| etcd.data_dir(at).to_owned(),
            DISK_BYTES,
        )?;
        Ok(Self { etcd, disks, ledger: dir.join("ledger"), known: BTreeSet::new() })
    }

    /// Starts etcd, and makes durable what it was set up with: only puts are checked.
    async fn start(&mut self) -> Result<(), Box<dyn Error>> {
        self.etcd.start()?;
        self.wait_until_serving().await?;
        Ok(self.disks.iter().try_for_each(Disk::sync)?)
    }

    /// Waits until every process serves, with all that it has to catch up.
    async fn wait_until_serving(&mut self) -> Result<(), Box<dyn Error>> {
        let mut served = Ok(());
        for endpoint in self.etcd.endpoints() {
            served = served.and(wait_until_serving(endpoint).await);
        }
        served.map_err(|error| {
            let outputs = self.etcd.members.iter().map(|member| member.tail());
            format!("{error}\n{}", outputs.collect::<Vec<_>>().join("\n---\n")).into()
        })
    }

    /// A load with one fault in it, and a verification.
    async fn cycle(
        &mut self,
        fault: Fault,
        clients: usize,
        dice: &mut Dice,
        tally: &mut Tally,
    ) -> Result<(), Box<dyn Error>> {
        let mut load = Load::open(&self.ledger)?;
        load.start(clients, self.etcd.endpoints());
        while load.acknowledged() < PUTS_BEFORE {
            load.wait_for_progress().await?;
        }
        self.strike(fault, dice)?;
        self.wait_until_serving().await?;
        load.wait_for_progress().await?;
        load.finish().await?;
        let verdict = verify(&ledger::read(&self.ledger)?, self.etcd.endpoints()).await?;
        let new = |violation: &&Violation| self.known.insert(violation.to_string());
        let new: Vec<_> = verdict.violations.iter().filter(new).collect();
        let lost = new.iter().filter(|new| matches!(new, Violation::Lost(_))).count();
        println!(
            "{}: {} acknowledged, {lost} of all so far newly lost, {} other violations",
            fault.describe(),
            load.acknowledged(),
            new.len() - lost
        );
        tally.cycles += 1;
        tally.acknowledged += load.acknowledged();
        tally.unknown += load.unknown();
        tally.lost += lost;
        tally.others += new.len() - lost;
        Ok(())
    }

    fn strike(&mut self, fault: Fault, dice: &mut Dice) -> Result<(), Box<dyn Error>> {
        let one = dice.roll(3) as usize;
        let victims: Vec<_> = (0..3).filter(|at| fault.is_whole() || *at == one).collect();
        for at in victims.iter().filter(|_| fault.is_cut()) {
            self.disks[*at].cut()?;
        }
        for at in &victims {
            self.etcd.members[*at].kill()?;
        }
        for at in &victims {
            if fault.is_cut() {
                self.disks[*at].restore()?;
            }
            self.etcd.members[*at].start()?;
        }
        Ok(())
    }
}

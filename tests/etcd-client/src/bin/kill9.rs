//! Kills nodes of a real cluster under load, over and over, and checks that nothing acknowledged is
//! lost or applied twice (RL-1), that watchers miss and repeat nothing though the cluster is compacted, and that no
//! lease ends while it is kept alive.
//!
//! ```text
//! kill9 --binary PATH/polyraft --cycles N [--seed S] [--clients K] [--verify-every M] [--cuts true] [--dir DIR]
//! ```
//!
//! Each cycle kills one node, two, or all, by lot. One in three kills each of them once more while it
//! starts, after a time by lot that is about as long as a start. With `--cuts`, two cycles in three cut one link, or all
//! links of one node, for a time by lot that is shorter or longer than the election timeout. A cycle counts only if each
//! kill ended a process that ran, each cut dropped frames, every victim served a linearizable read again, and the load had
//! something acknowledged since. After each, replicas are compared, and must not differ.

use std::error::Error;
use std::fmt;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use polyraft_etcd_client_tests::admin;
use polyraft_etcd_client_tests::arguments::Arguments;
use polyraft_etcd_client_tests::dice::Dice;
use polyraft_etcd_client_tests::ledger;
use polyraft_etcd_client_tests::load::Load;
use polyraft_etcd_client_tests::node_process::{Cluster, Settings};
use polyraft_etcd_client_tests::outcome;
use polyraft_etcd_client_tests::verify::{Verdict, verify_alone};
use polyraft_etcd_client_tests::watchers::{Watched, Watchers};

/// How many victims a cycle has, by lot: one half of the time, then two or all three.
const VICTIMS: [usize; 4] = [1, 1, 2, 3];
/// One cycle in this many kills its victims again while they start.
const STARTING_ONE_IN: u64 = 3;
/// Watchers at work meanwhile.
const WATCHERS: usize = 6;
/// A start takes about as long as this, in milliseconds.
const START_MS: u64 = 100;
/// The shortest cut, in milliseconds, and how much longer the longest is. An election takes 1 to 2 s.
const CUT_MS: (u64, u64) = (300, 3_000);
const COMPARISON_MAX: Duration = Duration::from_secs(120);
const COMPARED: &str = "[compare]\ninterval = \"1s\"";
/// What lets its bearer cut links.
const TOKEN: &str = "kill9-token-0123456789-0123456789";

#[tokio::main]
async fn main() -> ExitCode {
    outcome::exit_code("kill9", run().await)
}

/// What the summary counts.
#[derive(Default)]
struct Counts {
    cycles: u64,
    two: u64,
    whole_cluster: u64,
    starting: u64,
    links: u64,
    isolated: u64,
    acknowledged: u64,
    unknown: u64,
    verifications: u64,
    /// Events that each watcher was told.
    watched: usize,
    compactions: u64,
    /// Comparisons of replicas that were waited for.
    comparisons: u64,
}

/// A cluster, and what befalls it.
struct Rig {
    cluster: Cluster,
    ledger: PathBuf,
    clients: usize,
    cuts: bool,
    dice: Dice,
    counts: Counts,
}

/// Whether nothing was lost or duplicated.
async fn run() -> Result<bool, Box<dyn Error>> {
    let known = ["binary", "cycles", "seed", "clients", "verify-every", "cuts", "dir"];
    let arguments = Arguments::parse(std::env::args().skip(1), &known)?;
    let binary: PathBuf = arguments.require("binary")?;
    let (cycles, seed) = (arguments.require::<u64>("cycles")?, arguments.get_or("seed", 1)?);
    let clients = arguments.get_or("clients", 16)?;
    let verify_every = arguments.get_or("verify-every", 50_u64)?.max(1);
    let cuts = arguments.get_or("cuts", false)?;
    let scratch = tempfile::tempdir()?;
    let dir = arguments.get_or("dir", scratch.path().to_path_buf())?;
    std::fs::create_dir_all(&dir)?;
    let (binary, dir) = (std::path::absolute(binary)?, std::path::absolute(&dir)?);
    let settings = Settings { groups: &[1], profile: "lan", tables: COMPARED };
    let mut cluster = Cluster::prepare_with(&binary, &dir, settings)?;
    if cuts {
        cluster.enable_chaos(TOKEN)?;
    }
    cluster.start_all().await?;
    let (ledger, dice, counts) = (dir.join("ledger"), Dice::new(seed), Counts::default());
    let mut rig = Rig { cluster, ledger, clients, cuts, dice, counts };
    let (mut verdict, began) = (Verdict::default(), Instant::now());
    while rig.counts.cycles < cycles && verdict.violations.is_empty() {
        verdict = rig.round(verify_every.min(cycles - rig.counts.cycles)).await?;
        println!("cycle {}: {verdict}", rig.counts.cycles);
    }
    let (violations, took) = (verdict.violations.len(), began.elapsed().as_secs_f64());
    println!("kill9: seed {seed}, {}, {violations} violations, {took:.0} s", rig.counts);
    let logs = String::from_iter((0..3).map(|at| rig.cluster.whole_output(at)));
    let (compared, differences) = (rig.counts.comparisons, logs.matches("replicas differ").count());
    println!("kill9: at least {compared} comparisons of replicas, {differences} differences");
    let alarms = rig.cluster.damage_reports();
    println!("kill9: {alarms} false reports of damage");
    Ok(verdict.violations.is_empty() && differences == 0 && alarms == 0)
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} cycles ({} of two nodes, {} of the whole cluster, {} again during the start, {} of a \
             cut link, {} of a node cut off), {} acknowledged, {} unknown, {} events told to each of \
             {WATCHERS} watchers, {} compactions, {} verifications",
            self.cycles,
            self.two,
            self.whole_cluster,
            self.starting,
            self.links,
            self.isolated,
            self.acknowledged,
            self.unknown,
            self.watched,
            self.compactions,
            self.verifications,
        )
    }
}

impl Rig {
    /// Runs a load over some cycles, then compares the cluster with everything acknowledged so far.
    async fn round(&mut self, cycles: u64) -> Result<Verdict, Box<dyn Error>> {
        let mut load = Load::open(&self.ledger)?;
        let watchers = Watchers::start(self.cluster.endpoints(), WATCHERS).await?;
        load.start(self.clients, self.cluster.endpoints());
        for _ in 0..cycles {
            load.wait_for_progress().await?;
            let kind = if self.cuts { self.dice.roll(3) } else { 0 };
            match kind {
                0 => self.kill().await?,
                _ => self.cut(kind == 1).await?,
            }
            load.wait_for_progress().await?;
            self.await_comparison().await?;
            self.counts.cycles += 1;
        }
        load.finish().await?;
        let Watched { events, compactions } = watchers.finish().await?;
        self.counts.watched += events;
        self.counts.compactions += compactions;
        self.counts.acknowledged += load.acknowledged();
        self.counts.unknown += load.unknown();
        self.counts.verifications += 1;
        Ok(verify_alone(&ledger::read(&self.ledger)?, self.cluster.endpoints()).await?)
    }

    async fn await_comparison(&mut self) -> Result<(), Box<dyn Error>> {
        let count = async || {
            let mut sum = 0;
            for address in (0..3).map(|at| self.cluster.admin(at)) {
                let counted = admin::counter(address, "polyraft_comparisons_total").await;
                sum += counted.ok().flatten().unwrap_or(0);
            }
            sum
        };
        let before = count().await;
        outcome::wait("a comparison", COMPARISON_MAX, async || count().await > before).await?;
        self.counts.comparisons += count().await.saturating_sub(before);
        Ok(())
    }

    /// Kills some nodes, perhaps again while they start, and waits for service.
    async fn kill(&mut self) -> Result<(), Box<dyn Error>> {
        let Self { cluster, dice, counts, .. } = self;
        let count = VICTIMS[dice.roll(VICTIMS.len() as u64) as usize];
        let first = dice.roll(3) as usize;
        let victims: Vec<_> = (first..first + count).map(|at| at % 3).collect();
        victims.iter().try_for_each(|at| cluster.kill(*at))?;
        victims.iter().try_for_each(|at| cluster.start(*at))?;
        if dice.roll(STARTING_ONE_IN) == 0 {
            // At whatever step it is by then.
            tokio::time::sleep(Duration::from_millis(dice.roll(START_MS))).await;
            victims.iter().try_for_each(|at| cluster.kill(*at))?;
            victims.iter().try_for_each(|at| cluster.start(*at))?;
            counts.starting += 1;
        }
        for at in &victims {
            cluster.wait_until_serving(*at).await?;
        }
        counts.two += u64::from(count == 2);
        counts.whole_cluster += u64::from(count == 3);
        Ok(())
    }

    /// Cuts one link of a node, or all, for a while, and waits for service.
    async fn cut(&mut self, is_one_link: bool) -> Result<(), Box<dyn Error>> {
        let (shortest, more) = CUT_MS;
        let (at, lasts) = (self.dice.roll(3), shortest + self.dice.roll(more));
        let (address, next) = (self.cluster.admin(at as usize), (at + 1) % 3 + 1);
        let peers = (1..=3).filter(|peer| *peer != at + 1 && (!is_one_link || *peer == next));
        for peer in peers {
            let fault = format!(r#"{{"kind":"link","peer":{peer},"direction":"both","cut":true}}"#);
            admin::inject(address, TOKEN, &fault).await?;
        }
        tokio::time::sleep(Duration::from_millis(lasts)).await;
        let strikes = admin::strikes(address, TOKEN).await?;
        admin::end_faults(address, TOKEN).await?;
        if strikes == 0 {
            return Err(format!("node {} had every link for {lasts} ms", at + 1).into());
        }
        for at in 0..3 {
            self.cluster.wait_until_serving(at).await?;
        }
        self.counts.links += u64::from(is_one_link);
        self.counts.isolated += u64::from(!is_one_link);
        Ok(())
    }
}

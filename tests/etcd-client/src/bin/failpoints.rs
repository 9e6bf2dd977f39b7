//! Ends a process, or fails it, at every step of persistence and leadership transfer, in each role, under
//! load; then checks that nothing acknowledged is lost or doubled, that no term has two leaders, and
//! that what failed says so and does not hang (RF-1, AP-8, ST-11, RT-12).
//!
//! ```text
//! failpoints --binary PATH/polyraft-failpoints [--only STEP,…] [--count N] [--seed S] [--within-s T]
//!            [--clients K] [--dir DIR]
//! three processes, load → arm one at its n-th hit → it dies there → start again → serve, progress → …
//! ```
//!
//! `--count` tries this many cases, drawn by the seed. A case counts only if the process said that it was
//! at the step, and died of it; a case that fails is followed by a new cluster. The limits are so low that
//! logs are compacted and collected all the time. After each ten cases the ledger is compared with
//! what all three nodes hold.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, ExitStatus};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use etcd_client::Client;
use polyraft_etcd_client_tests::admin;
use polyraft_etcd_client_tests::arguments::Arguments;
use polyraft_etcd_client_tests::dice::Dice;
use polyraft_etcd_client_tests::failpoints::{Action, Case, Remedy, Role, cases, steps};
use polyraft_etcd_client_tests::ledger;
use polyraft_etcd_client_tests::load::Load;
use polyraft_etcd_client_tests::node_process::{Cluster, Settings};
use polyraft_etcd_client_tests::outcome::{self, wait};
use polyraft_etcd_client_tests::verify::verify_alone;
use tokio::task::JoinHandle;

/// Logs are compacted within a second, and the journal is collected as often.
const TABLES: &str = "[limits]\ncatch_up_entries = 100\ncatch_up_bytes = \"32KiB\"\n\
                      [storage]\njournal_bytes_max = \"48KiB\"\n";
/// How long a process may take to come to its step, or to say what became of it.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a client may wait at a node that cannot serve: twice a proposal's deadline.
const ANSWER_MAX: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Cases between two verifications.
const VERIFY_EVERY: usize = 10;
/// How often a case is tried if its step strikes the registry, and not the keyspace.
const TRIES_MAX: usize = 3;
const SIGABRT: i32 = 6;

#[tokio::main]
async fn main() -> ExitCode {
    outcome::exit_code("failpoints", run().await)
}

/// What the summary counts.
#[derive(Default)]
struct Counts {
    cases: usize,
    failed: usize,
    acknowledged: u64,
    unknown: u64,
    verifications: u64,
    violations: usize,
}

/// Whether everything was as it must be.
async fn run() -> Result<bool, Box<dyn Error>> {
    let known = ["binary", "only", "count", "seed", "within-s", "clients", "dir"];
    let arguments = Arguments::parse(std::env::args().skip(1), &known)?;
    let binary = std::path::absolute(arguments.require::<PathBuf>("binary")?)?;
    expect_same_steps(&binary)?;
    let seed = arguments.get_or("seed", 1)?;
    let within = Duration::from_secs(arguments.get_or("within-s", 480)?);
    let clients = arguments.get_or("clients", 8)?;
    let scratch = tempfile::tempdir()?;
    let dir = std::path::absolute(arguments.get_or("dir", scratch.path().to_path_buf())?)?;
    let (mut dice, began) = (Dice::new(seed), Instant::now());
    let chosen = choose(&arguments, &mut dice)?;
    let mut counts = Counts::default();
    let mut rig = Rig::start(&binary, &dir.join("cluster-0"), clients).await?;
    for case in chosen.iter().take_while(|_| began.elapsed() < within) {
        let from = Instant::now();
        let outcome = match try_case(&binary, &dir, case, &mut rig, &mut dice).await {
            Ok(outcome) => outcome,
            Err(error) => {
                counts.failed += 1;
                let next = dir.join(format!("cluster-{}", counts.failed));
                rig = Rig::start(&binary, &next, clients).await?;
                format!("FAILED: {error}")
            }
        };
        println!("{case} {outcome:32} {:5.1} s", from.elapsed().as_secs_f64());
        counts.cases += 1;
        if counts.cases % VERIFY_EVERY == 0 {
            rig.verify(&mut counts, clients).await?;
        }
    }
    rig.verify(&mut counts, clients).await?;
    println!(
        "failpoints: seed {seed}, {} of {} cases, {} failed; {} acknowledged, {} unknown, {} \
         verifications, {} terms with a leader, {} violations, {:.0} s",
        counts.cases,
        chosen.len(),
        counts.failed,
        counts.acknowledged,
        counts.unknown,
        counts.verifications,
        rig.leaders.terms(),
        counts.violations,
        began.elapsed().as_secs_f64()
    );
    let is_good = (counts.failed, counts.violations) == (0, 0);
    Ok(is_good && counts.acknowledged > 0 && counts.cases == chosen.len())
}

/// The table and the binary must speak of the same steps.
fn expect_same_steps(binary: &Path) -> Result<(), Box<dyn Error>> {
    let listed = Command::new(binary).env("FAILPOINT_LIST", "1").output()?;
    let listed = String::from_utf8(listed.stdout)?;
    let (theirs, ours): (BTreeSet<_>, BTreeSet<_>) = (listed.lines().collect(), steps().collect());
    if theirs == ours {
        return Ok(());
    }
    let differ: Vec<_> = theirs.symmetric_difference(&ours).collect();
    Err(format!("steps in the binary or in the table alone: {differ:?}").into())
}

/// The cases that the command line asks for.
fn choose(arguments: &Arguments, dice: &mut Dice) -> Result<Vec<Case>, Box<dyn Error>> {
    let mut chosen = cases();
    if let Ok(only) = arguments.list("only") {
        chosen.retain(|case| only.iter().any(|step| step == case.step));
    }
    let count = arguments.get_or("count", chosen.len())?;
    while chosen.len() > count {
        chosen.remove(dice.roll(chosen.len() as u64) as usize);
    }
    if chosen.is_empty() { Err("no such step".into()) } else { Ok(chosen) }
}

/// One case, on the cluster that runs or, to see it created, on a new one. What became of it.
async fn try_case(
    binary: &Path,
    dir: &Path,
    case: &Case,
    rig: &mut Rig,
    dice: &mut Dice,
) -> Result<String, Box<dyn Error>> {
    if case.role != Role::Creating {
        for _ in 0..TRIES_MAX {
            let victim = rig.choose_victim(case, dice).await?;
            if let Some(outcome) = rig.strike(case, victim).await? {
                return Ok(outcome);
            }
            println!("{case} struck the registry, and is tried again");
        }
        return Err("the step never struck the keyspace".into());
    }
    let dir = dir.join(format!("{}-{}", case.step, action_name(case)));
    let victim = Victim { at: dice.roll(3) as usize, hits: 1, started: vec![0, 1, 2] };
    let mut new = Rig::prepare(binary, &dir)?;
    new.start_load(4);
    let outcome = new.strike(case, victim).await?.ok_or("the step struck the registry")?;
    new.leader().await?;
    let mut counts = Counts::default();
    new.verify(&mut counts, 1).await?;
    match counts.violations {
        0 => Ok(outcome),
        violations => Err(format!("{violations} violations in the new cluster").into()),
    }
}

/// Which process is struck, and how it comes to its step.
struct Victim {
    /// The node, counted from 0.
    at: usize,
    /// At which hit of the step, from 1.
    hits: u64,
    /// The nodes that are killed if they run, and started once the victim is armed.
    started: Vec<usize>,
}

/// A cluster under load.
struct Rig {
    cluster: Cluster,
    points: PathBuf,
    ledger: PathBuf,
    load: Load,
    leaders: Leaders,
}

impl Rig {
    /// A cluster in `dir` of which nothing runs yet.
    fn prepare(binary: &Path, dir: &Path) -> Result<Self, Box<dyn Error>> {
        let points = dir.join("failpoints");
        std::fs::create_dir_all(&points)?;
        let settings = Settings { groups: &[1], profile: "low_latency", tables: TABLES };
        let mut cluster = Cluster::prepare_with(binary, dir, settings)?;
        cluster.give_each_a_path("FAILPOINT_FILE", &points);
        let ledger = dir.join("ledger");
        let leaders = Leaders::watch(&cluster);
        let load = Load::open(&ledger)?;
        Ok(Self { cluster, points, ledger, load, leaders })
    }

    /// Starts a cluster in `dir`, and a load on it.
    async fn start(binary: &Path, dir: &Path, clients: usize) -> Result<Self, Box<dyn Error>> {
        let mut rig = Self::prepare(binary, dir)?;
        rig.cluster.start_all().await?;
        rig.start_load(clients);
        Ok(rig)
    }

    fn start_load(&mut self, clients: usize) {
        self.load.start(clients, self.cluster.endpoints());
    }

    /// The process that has the case's role, once the cluster serves.
    async fn choose_victim(&self, case: &Case, dice: &mut Dice) -> Result<Victim, Box<dyn Error>> {
        let leader = self.leader().await?;
        self.load.wait_for_progress().await?;
        let other = (leader + 1 + dice.roll(2) as usize) % 3;
        let (at, hits, started) = match case.role {
            Role::Leader => (leader, 1 + dice.roll(3), vec![]),
            Role::Follower => (other, 1 + dice.roll(3), vec![]),
            Role::Candidate => (leader, 1, vec![0, 1, 2]),
            Role::Peer => (other, 1, vec![leader]),
            Role::Starting | Role::Creating => {
                let at = dice.roll(3) as usize;
                (at, 1, vec![at])
            }
        };
        Ok(Victim { at, hits, started })
    }

    /// Arms a process, waits for what becomes of it, and brings everything back. `None` if the step struck the registry.
    async fn strike(
        &mut self,
        case: &Case,
        Victim { at, hits, started }: Victim,
    ) -> Result<Option<String>, Box<dyn Error>> {
        let seen = times_hit(&self.cluster, at, case);
        started.iter().try_for_each(|at| self.cluster.kill(*at))?;
        arm(&self.points, at, case, hits)?;
        started.iter().try_for_each(|at| self.cluster.start(*at))?;
        let outcome = match case.action {
            Action::Abort => {
                expect_abort(&mut self.cluster, at, case, seen).await?;
                Some(format!("node {} died at hit {hits}", at + 1))
            }
            Action::Fail(remedy) => {
                let counts = self.expect_remedy(at, case, seen, remedy).await?;
                self.cluster.end(at)?;
                counts.then(|| format!("node {} failed at hit {hits}", at + 1))
            }
        };
        disarm(&self.points, at)?;
        self.cluster.start(at)?;
        for at in 0..3 {
            self.cluster.wait_until_serving(at).await?;
        }
        self.load.wait_for_progress().await?;
        Ok(outcome)
    }

    /// A failed step: it was passed, what must follow has followed, nobody hangs, the others go on. False if the step
    /// struck the registry, which passes it too.
    async fn expect_remedy(
        &mut self,
        at: usize,
        case: &Case,
        seen: usize,
        remedy: Remedy,
    ) -> Result<bool, Box<dyn Error>> {
        let cluster = &self.cluster;
        wait("the step", WAIT_TIMEOUT, async || times_hit(cluster, at, case) > seen).await?;
        if remedy == Remedy::Ended {
            return expect_end(&mut self.cluster, at, case).await.map(|()| true);
        }
        let mut has_followed = false;
        let struck = wait("what must follow", WAIT_TIMEOUT, async || {
            let Ok(node) = admin::node(cluster.admin(at)).await else { return false };
            has_followed = follows(&node, remedy);
            has_followed
                || (remedy == Remedy::Faulted && node.groups.get(1).is_some_and(is_faulted))
        });
        struck.await.map_err(|error| format!("{error}:\n{}", cluster.output(at)))?;
        let endpoint = self.cluster.endpoints()[at].clone();
        let mut client = Client::connect([&endpoint], None).await?;
        let answer = tokio::time::timeout(ANSWER_MAX, client.get("probe", None)).await;
        let answer = answer.map_err(|_| "a client waits there for ever")?;
        // A node whose replica is out of service refuses, or has another node answer.
        if remedy == Remedy::Healthy {
            answer?;
        }
        self.load.wait_for_progress().await?;
        Ok(has_followed)
    }

    /// The node that leads, counted from 0, once all three say the same and are well.
    async fn leader(&self) -> Result<usize, Box<dyn Error>> {
        let mut leader = None;
        wait("all nodes agree on a leader", WAIT_TIMEOUT, async || {
            let mut seen = BTreeSet::new();
            for at in 0..3 {
                let Ok(replica) = admin::replica(self.cluster.admin(at)).await else {
                    return false;
                };
                seen.insert((replica.health, replica.leader, replica.term));
            }
            leader = seen.first().and_then(|(_, leader, _)| *leader);
            seen.len() == 1 && leader.is_some()
        })
        .await?;
        Ok(leader.ok_or("no leader")? as usize - 1)
    }

    /// Ends the load, compares, and starts the next one.
    async fn verify(&mut self, counts: &mut Counts, clients: usize) -> Result<(), Box<dyn Error>> {
        self.load.finish().await?;
        let verdict = verify_alone(&ledger::read(&self.ledger)?, self.cluster.endpoints()).await?;
        let twice = self.leaders.twice();
        twice.iter().for_each(|twice| println!("TWO LEADERS in {twice}"));
        println!("{verdict}");
        counts.acknowledged += self.load.acknowledged();
        counts.unknown += self.load.unknown();
        counts.verifications += 1;
        counts.violations += verdict.violations.len() + twice.len();
        self.load = Load::open(&self.ledger)?;
        self.start_load(clients);
        Ok(())
    }
}

/// Whether the node and its replica of the keyspace are as `remedy` says. A node that fails as it is created has no replica.
fn follows(node: &admin::Node, remedy: Remedy) -> bool {
    let keyspace = node.groups.first().filter(|_| node.storage_failure.is_none());
    match remedy {
        Remedy::StoreFailed => node.storage_failure.is_some(),
        Remedy::Faulted => keyspace.is_some_and(is_faulted),
        Remedy::Healthy => keyspace.is_some_and(|replica| replica.health == "healthy"),
        Remedy::Ended => false,
    }
}

fn is_faulted(replica: &admin::Replica) -> bool {
    replica.health.starts_with("faulted: ")
}

/// It appears whole, as the process reads it once.
fn arm(points: &Path, at: usize, case: &Case, hits: u64) -> std::io::Result<()> {
    let staged = points.join("staged");
    std::fs::write(&staged, format!("{} {hits} {}", case.step, action_name(case)))?;
    std::fs::rename(&staged, points.join((at + 1).to_string()))
}

/// What the process under test calls the case's action.
fn action_name(case: &Case) -> &'static str {
    if case.action == Action::Abort { "abort" } else { "error" }
}

fn disarm(points: &Path, at: usize) -> std::io::Result<()> {
    std::fs::remove_file(points.join((at + 1).to_string()))
}

/// What a process says at the case's step.
fn hit_line(case: &Case) -> String {
    format!("failpoint {} hit", case.step)
}

/// How often a node has said that it was at the case's step.
fn times_hit(cluster: &Cluster, at: usize, case: &Case) -> usize {
    let line = hit_line(case);
    cluster.whole_output(at).lines().filter(|said| *said == line).count()
}

/// Waits until node `at` has died of an abort at the case's step.
async fn expect_abort(
    cluster: &mut Cluster,
    at: usize,
    case: &Case,
    seen: usize,
) -> Result<(), Box<dyn Error>> {
    let status = exit(cluster, at).await?;
    if status.signal() == Some(SIGABRT) && times_hit(cluster, at, case) == seen + 1 {
        return Ok(());
    }
    Err(format!("node {} ended {status}, not at the step:\n{}", at + 1, cluster.output(at)).into())
}

/// Waits until node `at` has ended by itself, and said after the case's step that it was for that.
async fn expect_end(cluster: &mut Cluster, at: usize, case: &Case) -> Result<(), Box<dyn Error>> {
    let status = exit(cluster, at).await?;
    let output = cluster.whole_output(at);
    let after = output.rsplit_once(&hit_line(case)).map_or("", |(_, after)| after);
    let says_so = ["passing a failpoint", "a failpoint was hit"].iter().any(|s| after.contains(s));
    match status.code() {
        Some(1..) if says_so => Ok(()),
        _ => Err(format!("node {} ended {status}, and did not say why:\n{after}", at + 1).into()),
    }
}

async fn exit(cluster: &mut Cluster, at: usize) -> Result<ExitStatus, Box<dyn Error>> {
    let mut status = None;
    wait("the process ends", WAIT_TIMEOUT, async || {
        status = cluster.exited(at).ok().flatten();
        status.is_some()
    })
    .await?;
    Ok(status.ok_or("it runs")?)
}

/// Who was seen to lead in which term, from every node's status.
struct Leaders {
    seen: Arc<Mutex<BTreeMap<u64, BTreeSet<u64>>>>,
    watching: JoinHandle<()>,
}

impl Leaders {
    fn watch(cluster: &Cluster) -> Self {
        let seen: Arc<Mutex<BTreeMap<u64, BTreeSet<u64>>>> = Arc::default();
        let admins: Vec<_> = (0..3).map(|at| cluster.admin(at).to_owned()).collect();
        let for_task = seen.clone();
        let watching = tokio::spawn(async move {
            loop {
                for admin in &admins {
                    let Ok(replica) = admin::replica(admin).await else { continue };
                    let Some(leader) = replica.leader else { continue };
                    let mut seen = for_task.lock().unwrap_or_else(PoisonError::into_inner);
                    seen.entry(replica.term).or_default().insert(leader);
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        });
        Self { seen, watching }
    }

    fn terms(&self) -> usize {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner).len()
    }

    /// Terms with more than one leader: somebody voted twice.
    fn twice(&self) -> Vec<String> {
        led_twice(&self.seen.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

fn led_twice(seen: &BTreeMap<u64, BTreeSet<u64>>) -> Vec<String> {
    let twice = seen.iter().filter(|(_, leaders)| leaders.len() > 1);
    twice.map(|(term, leaders)| format!("term {term}: {leaders:?}")).collect()
}

impl Drop for Leaders {
    fn drop(&mut self) {
        self.watching.abort();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_term_with_two_leaders_is_found() {
        let seen = [(3, [1].into()), (4, [1, 2].into())].into();
        assert_eq!(led_twice(&seen), ["term 4: {1, 2}"]);
    }

    /// Negative controls: none of the remedies is taken for another.
    #[test]
    fn what_must_follow_is_told_apart() {
        let remedies = [Remedy::StoreFailed, Remedy::Faulted, Remedy::Healthy];
        let which = |failure: Option<&str>, healths: &[&str]| {
            let replica = |health: &&str| admin::Replica {
                health: (*health).to_owned(),
                term: 1,
                leader: None,
                commit: 1,
                applied: 1,
            };
            let groups = healths.iter().map(replica).collect();
            let node = admin::Node { storage_failure: failure.map(str::to_owned), groups };
            remedies.map(|remedy| follows(&node, remedy))
        };
        assert_eq!(which(Some("EIO"), &["faulted: EIO"]), [true, false, false]);
        assert_eq!(which(Some("EIO"), &[]), [true, false, false]);
        assert_eq!(which(None, &["faulted: entry 3"]), [false, true, false]);
        assert_eq!(which(None, &["healthy"]), [false, false, true]);
        assert_eq!(which(None, &["restarting"]), [false; 3]);
        assert_eq!(which(None, &["restarting", "faulted: the registry"]), [false; 3]);
    }
}

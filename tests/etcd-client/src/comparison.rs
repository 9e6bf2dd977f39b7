//! The same load on two systems in turn: calls per second, latency, and the servers' processor time.
//!
//! ```text
//! round: probe → [etcd: clients 1, 64, 1,000] → [polyraft: clients 1, 64, 1,000] → probe → …
//! ```
//!
//! Alternating in one run, because what a sync costs varies from one minute to the next. Each client
//! puts keys of its own, one at a time, or gets the first of them with a linearizable read. Clients
//! spread over all nodes, the first at the leader's. Both systems are three processes on the loopback
//! interface, and both sync every write.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use etcd_client::{Client, Error};
use polyraft_harness::load::{Caller, Driver, Pace};

use crate::endpoints::connect;

/// Load before the measured part.
const WARM_UP: Duration = Duration::from_secs(1);
/// A client's pause after a failed call.
const FAILED_PAUSE: Duration = Duration::from_millis(20);
/// Clients share connections, this many at the most: a thousand applications would not each have
/// one core of a laptop for its handshakes.
const CONNECTIONS_MAX: usize = 32;
/// The kernel counts a process's time in these for user space (`USER_HZ`).
const TICKS_PER_SECOND: f64 = 100.0;

/// What is asked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Load {
    /// Whether clients get, instead of putting.
    pub gets: bool,
    /// Clients, each with one call in flight.
    pub clients: usize,
    /// Measured seconds.
    pub seconds: u64,
    /// Bytes of a value.
    pub value_bytes: usize,
}

/// What one system made of one load.
#[derive(Debug, Clone, PartialEq)]
pub struct Metrics {
    /// The system.
    pub system: &'static str,
    /// Which turn this was, from 1.
    pub round: usize,
    /// `put` or `get`.
    pub call: &'static str,
    /// The load.
    pub clients: usize,
    /// Calls acknowledged while measuring.
    pub calls: usize,
    /// Calls per second.
    pub calls_per_second: f64,
    /// Half of the calls took no longer.
    pub p50: Duration,
    /// All calls but a hundredth took no longer.
    pub p99: Duration,
    /// Processor time of the three servers per call.
    pub cpu_per_call: Duration,
    /// The same of this program, which shares the machine with them.
    pub client_cpu_per_call: Duration,
    /// Calls that failed.
    pub failed: usize,
    /// Median of a page write and its sync on the servers' disk, just before.
    pub sync: Duration,
}

/// Runs one load against `endpoints`, served by the processes `servers`.
///
/// # Errors
/// No connection can be made, or the servers' time cannot be read.
pub async fn measure(
    system: &'static str,
    round: usize,
    endpoints: &[String],
    servers: &[u32],
    load: Load,
    sync: Duration,
) -> Result<Metrics, Error> {
    let connections = connections(endpoints, load.clients).await?;
    let mut clients = Driver::new(Pace::Backoff(FAILED_PAUSE));
    clients.measure(false);
    for (number, client) in (0..load.clients).zip(connections.iter().cycle()) {
        let prefix = format!("cmp/{round}/{}/{number}", load.clients);
        clients.spawn(|caller| call(caller, client.clone(), prefix, load));
    }
    tokio::time::sleep(WARM_UP).await;
    let cpu =
        || Ok::<_, Error>([processor_seconds(servers)?, processor_seconds(&[std::process::id()])?]);
    let (began, cpu_before) = (Instant::now(), cpu()?);
    clients.measure(true);
    tokio::time::sleep(Duration::from_secs(load.seconds)).await;
    clients.measure(false);
    let (took, cpu_after) = (began.elapsed(), cpu()?);
    clients.finish().await;
    let (calls, failed) = (clients.succeeded() as usize, clients.failed() as usize);
    let per_call =
        |at: usize| Duration::from_secs_f64((cpu_after[at] - cpu_before[at]) / calls.max(1) as f64);
    Ok(Metrics {
        call: if load.gets { "get" } else { "put" },
        system,
        round,
        clients: load.clients,
        calls,
        calls_per_second: calls as f64 / took.as_secs_f64(),
        p50: clients.latency(0.5),
        p99: clients.latency(0.99),
        cpu_per_call: per_call(0),
        client_cpu_per_call: per_call(1),
        failed,
        sync,
    })
}

/// Puts the leader's endpoint first: a lone client speaks to the leader, in both systems.
///
/// # Errors
/// An endpoint does not tell its status.
pub async fn leader_first(endpoints: &mut [String]) -> Result<(), Error> {
    for at in 0..endpoints.len() {
        let status = connect(&endpoints[at]).await?.status().await?;
        if status.header().is_some_and(|header| header.member_id() == status.leader()) {
            endpoints.swap(0, at);
        }
    }
    Ok(())
}

/// Connections that spread over every endpoint.
async fn connections(endpoints: &[String], clients: usize) -> Result<Vec<Client>, Error> {
    let len = clients.min(CONNECTIONS_MAX);
    let mut connections = Vec::with_capacity(len);
    for endpoint in endpoints.iter().cycle().take(len) {
        connections.push(connect(endpoint).await?);
    }
    Ok(connections)
}

/// One client of a load.
async fn call(mut caller: Caller, mut client: Client, prefix: String, load: Load) {
    let (value, mut sequence) = (vec![b'v'; load.value_bytes], 0_u64);
    while caller.next().await {
        let key = format!("{prefix}/{sequence}");
        sequence += u64::from(!load.gets);
        caller.record(match load.gets {
            true => client.get(key, None).await.is_ok_and(|got| got.count() == 1),
            false => client.put(key, value.clone(), None).await.is_ok(),
        });
    }
}

/// The middle one of `values`; the greater one of two.
///
/// # Panics
/// Without any.
pub fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// For each load, the medians of the second system's rate and processor time per call, in those of the first. `all`
/// has the metrics of both in turn.
pub fn ratios(all: &[Metrics]) -> Vec<String> {
    let mut loads = BTreeMap::<_, Vec<_>>::new();
    for [first, second] in all.as_chunks().0 {
        let rate = second.calls_per_second / first.calls_per_second;
        let cpu = second.cpu_per_call.div_duration_f64(first.cpu_per_call);
        loads.entry((first.call, first.clients)).or_default().push([rate, cpu]);
    }
    let line = |((call, clients), rounds): (_, Vec<[f64; 2]>)| {
        let [rate, cpu] = [0, 1].map(|at| median(rounds.iter().map(|round| round[at])));
        format!(
            "{call}, {clients} clients: {rate:.2} times the calls per second, {cpu:.2} of the CPU"
        )
    };
    loads.into_iter().map(line).collect()
}

/// Processor seconds of `processes` so far, together.
///
/// # Errors
/// One of them does not run.
pub fn processor_seconds(processes: &[u32]) -> Result<f64, Error> {
    let mut ticks = 0;
    for process in processes {
        let stat = std::fs::read_to_string(format!("/proc/{process}/stat"))?;
        let malformed = || io::Error::new(io::ErrorKind::InvalidData, "/proc/PID/stat");
        ticks += processor_ticks(&stat).ok_or_else(malformed)?;
    }
    Ok(ticks as f64 / TICKS_PER_SECOND)
}

/// Anonymous memory of a process, in KiB: pages of mapped files are the kernel's.
///
/// # Errors
/// It does not run.
pub fn memory_kib(process: u32) -> io::Result<f64> {
    let status = std::fs::read_to_string(format!("/proc/{process}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:"));
    let kib = line.and_then(|line| line.trim().trim_end_matches(" kB").parse().ok());
    kib.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "/proc/PID/status"))
}

/// Fields 14 and 15; the second field may hold spaces, but ends with the last parenthesis.
fn processor_ticks(stat: &str) -> Option<u64> {
    let mut fields = stat.rsplit_once(')')?.1.split_ascii_whitespace().skip(11);
    let (user, system): (u64, u64) = (fields.next()?.parse().ok()?, fields.next()?.parse().ok()?);
    Some(user + system)
}

/// The median duration of overwriting one page of a file in `dir` and syncing its data.
///
/// # Errors
/// The file cannot be written.
pub fn sync_median(dir: &Path) -> io::Result<Duration> {
    use std::os::unix::fs::FileExt;
    let file = std::fs::File::create(dir.join("sync-probe"))?;
    let mut took = Vec::new();
    for _ in 0..65 {
        let began = Instant::now();
        file.write_all_at(&[0x5a; 4_096], 0)?;
        file.sync_data()?;
        took.push(began.elapsed());
    }
    took.sort();
    Ok(took[took.len() / 2])
}

impl Metrics {
    /// The table's head.
    pub fn header() -> String {
        format!(
            "{:<9} {:<4} {:>5} {:>7} {:>9} {:>9} {:>9} {:>10} {:>10} {:>6} {:>8}",
            "system",
            "call",
            "round",
            "clients",
            "calls/s",
            "p50 ms",
            "p99 ms",
            "CPU/call",
            "of clients",
            "failed",
            "sync ms"
        )
    }

    /// The table's line for these metrics.
    pub fn line(&self) -> String {
        let ms = |duration: Duration| duration.as_secs_f64() * 1e3;
        format!(
            "{:<9} {:<4} {:>5} {:>7} {:>9.0} {:>9.2} {:>9.2} {:>8.1}µs {:>8.1}µs {:>6} {:>8.2}",
            self.system,
            self.call,
            self.round,
            self.clients,
            self.calls_per_second,
            ms(self.p50),
            ms(self.p99),
            self.cpu_per_call.as_secs_f64() * 1e6,
            self.client_cpu_per_call.as_secs_f64() * 1e6,
            self.failed,
            ms(self.sync)
        )
    }

    /// The same as one JSON object; its names and numbers need no escapes.
    pub fn json(&self) -> String {
        let us = |duration: Duration| duration.as_micros();
        format!(
            "{{\"system\":\"{}\",\"call\":\"{}\",\"round\":{},\"clients\":{},\"calls\":{},\"calls_per_second\":{:.1},\
             \"p50_us\":{},\"p99_us\":{},\"cpu_ns_per_call\":{},\"client_cpu_ns_per_call\":{},\
             \"failed\":{},\"sync_us\":{}}}",
            self.system,
            self.call,
            self.round,
            self.clients,
            self.calls,
            self.calls_per_second,
            us(self.p50),
            us(self.p99),
            self.cpu_per_call.as_nanos(),
            self.client_cpu_per_call.as_nanos(),
            self.failed,
            us(self.sync)
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticks_are_found_behind_any_name() {
        let stat = "7 (a) b 1) S 1 7 7 0 -1 4194560 100 0 0 0 31 11 0 0 20 0 4 0 99 1 2";
        assert_eq!(processor_ticks(stat), Some(42));
        assert_eq!(processor_ticks("7 (a) S 1"), None);
    }

    #[test]
    fn lines_fit_under_the_head_and_ratios_are_those_of_each_round() {
        let metrics = Metrics {
            system: "polyraft",
            call: "put",
            round: 1,
            clients: 1_000,
            calls: 10,
            calls_per_second: 10_457.0,
            p50: Duration::from_millis(85),
            p99: Duration::from_millis(120),
            cpu_per_call: Duration::from_micros(145),
            client_cpu_per_call: Duration::from_micros(30),
            failed: 0,
            sync: Duration::from_micros(120),
        };
        let (header, line) = (Metrics::header(), metrics.line());
        assert_eq!(header.chars().count(), line.chars().count(), "\n{header}\n{line}");
        let of = |calls_per_second, cpu| Metrics {
            calls_per_second,
            cpu_per_call: Duration::from_micros(cpu),
            ..metrics.clone()
        };
        let rounds = [of(1.0, 8), of(2.0, 4), of(10.0, 4), of(30.0, 1), of(5.0, 2), of(45.0, 2)];
        let said = "put, 1000 clients: 3.00 times the calls per second, 0.50 of the CPU";
        assert_eq!(ratios(&rounds), [said]);
        assert!(metrics.json().contains("\"cpu_ns_per_call\":145000,"), "{}", metrics.json());
    }
}

//! A backup under load, the loss of all disks, and a restore.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::Write;
use std::process::Stdio;
use std::sync::{Arc, LazyLock, Mutex};
use std::time::{Duration, Instant};

use etcd_client::{Client, GetOptions, Permission, PutOptions};
use polyraft_etcd_client_tests::dice::Dice;
use tokio::task::JoinSet;

use crate::{Failure, Rig};

const VALUE_BYTES: usize = 16 << 10;
/// Each puts to a keyspace of its own, with this pause.
const WRITERS: usize = 8;
const PAUSE: Duration = Duration::from_millis(10);
/// How long puts are measured before and after the backup.
const QUIET: Duration = Duration::from_secs(15);

/// Each writer's puts: when one was acknowledged, and how long it took. Its key is its position.
type Puts = Arc<Mutex<Vec<Vec<(Instant, Duration)>>>>;

pub async fn check(rig: &mut Rig, mib: usize, rate: &str) -> Result<bool, Failure> {
    let mut filling = JoinSet::new();
    for number in 0..rig.keyspaces {
        filling.spawn(fill(rig.client(number).await?, number, (mib << 20) / rig.keyspaces));
    }
    filling.join_all().await.into_iter().collect::<Result<(), _>>()?;
    let (before, puts, mut writers) = (describe(rig).await?, Puts::default(), JoinSet::new());
    for number in 0..WRITERS.min(rig.keyspaces) {
        puts.lock().expect("no panic").push(Vec::new());
        writers.spawn(write(rig.client(number).await?, number, puts.clone()));
    }
    tokio::time::sleep(2 * QUIET).await;
    let began = Instant::now();
    measure(rig, &format!("cluster backup backups --rate {rate}"), mib).await?;
    let ended = Instant::now();
    tokio::time::sleep(QUIET).await;
    writers.shutdown().await;
    let puts = std::mem::take(&mut *puts.lock().expect("no panic"));
    let p99 = |from: Instant, to: Instant| {
        let within = puts.iter().flatten().filter(|(at, _)| (from..to).contains(at));
        let mut took = Vec::from_iter(within.map(|(_, took)| *took));
        took.sort_unstable();
        took.get(took.len() * 99 / 100).copied().unwrap_or_default()
    };
    let p99 = [p99(began - QUIET, began), p99(began, ended), p99(ended, ended + QUIET)];
    println!("p99 of puts before, during and after: {p99:.2?}");
    measure(rig, "cluster backup unlimited --rate 100GiB", mib).await?;
    std::fs::remove_dir_all(rig.dir.join("unlimited"))?;

    for at in 0..3 {
        rig.cluster.kill(at)?;
        std::fs::remove_dir_all(rig.cluster.data_dir(at))?;
    }
    println!("the disk writes and syncs {:.0} MiB/s", disk_rate(rig, mib)?);
    rig.cluster.start_all().await?;
    rig.operate(0, "cluster check --wait 10m").await?;
    measure(rig, "cluster restore backups", mib).await?;
    let mut is_whole = describe(rig).await? == before;
    for (number, puts) in puts.iter().enumerate() {
        let options = GetOptions::new().with_prefix().with_keys_only();
        let found = rig.client(number).await?.get("written/", Some(options)).await?;
        let has_no_gap = found.kvs().iter().zip(0..).all(|(it, at)| it.key() == key(at).as_bytes());
        let [least, most] = [began, ended].map(|until| puts.partition_point(|it| it.0 < until));
        is_whole &= has_no_gap && (least..=most + 1).contains(&found.kvs().len());
    }
    println!("every key, lease, user and role is as of the backup: {is_whole}");
    Ok(is_whole)
}

fn key(position: usize) -> String {
    format!("written/{position:08}")
}

/// Of the key `at` in the keyspace `number`: random bytes, cut from one stock.
fn value(number: usize, at: usize) -> &'static [u8] {
    static STOCK: LazyLock<Vec<u8>> = LazyLock::new(|| {
        let mut dice = Dice::new(1);
        (0..1 << 18).flat_map(|_| dice.roll(u64::MAX).to_le_bytes()).collect()
    });
    &STOCK[(number * 7_919 + at * 31) % (STOCK.len() - VALUE_BYTES)..][..VALUE_BYTES]
}

async fn fill(mut client: Client, number: usize, bytes: usize) -> Result<(), etcd_client::Error> {
    let name = format!("name-{number}");
    let lease = client.lease_grant(100_000 + number as i64, None).await?.id();
    client.user_add(&*name, "secret", None).await?;
    client.role_add(&*name).await?;
    client.role_grant_permission(&*name, Permission::read("fill/")).await?;
    client.user_grant_role(&*name, &*name).await?;
    for at in 0..bytes / VALUE_BYTES {
        let (key, value) = (format!("fill/{at:08}"), value(number, at));
        let options = (at % 100 == 0).then(|| PutOptions::new().with_lease(lease));
        // A busy machine may need a second attempt.
        if client.put(&*key, value, options.clone()).await.is_err() {
            client.put(key, value, options).await?;
        }
    }
    Ok(())
}

async fn write(mut client: Client, number: usize, puts: Puts) {
    for position in 0..usize::MAX {
        let sent = Instant::now();
        while client.put(key(position), [0; 128], None).await.is_err() {}
        puts.lock().expect("no panic")[number].push((Instant::now(), sent.elapsed()));
        tokio::time::sleep(PAUSE).await;
    }
}

/// A hash of each keyspace, without the writers' keys.
async fn describe(rig: &Rig) -> Result<Vec<u64>, Failure> {
    let mut hashes = Vec::new();
    for number in 0..rig.keyspaces {
        let (mut client, mut hash) = (rig.client(number).await?, DefaultHasher::new());
        let (mut from, name) = (b"fill/".to_vec(), format!("name-{number}"));
        let mut positions = 0..;
        loop {
            let options = GetOptions::new().with_range("fill0").with_limit(128);
            let page = client.get(from, Some(options)).await?;
            for (it, at) in page.kvs().iter().zip(&mut positions) {
                if it.value() != value(number, at) {
                    return Err(format!("keyspace {number} has a wrong value at {at}").into());
                }
                let revisions = (it.create_revision(), it.mod_revision(), it.version());
                (it.key(), it.lease(), revisions).hash(&mut hash);
            }
            let Some(last) = page.kvs().last() else { break };
            from = [last.key(), &[0]].concat();
        }
        for lease in client.leases().await?.leases() {
            let granted = client.lease_time_to_live(lease.id(), None).await?.granted_ttl();
            (lease.id(), granted).hash(&mut hash);
        }
        client.user_get(&*name).await?.roles().hash(&mut hash);
        format!("{:?}", client.role_get(name).await?.permissions()).hash(&mut hash);
        hashes.push(hash.finish());
    }
    Ok(hashes)
}

/// Runs a command, and prints its rate and the peaks of anonymous memory.
async fn measure(rig: &Rig, line: &str, mib: usize) -> Result<(), Failure> {
    let memory_mib = |id: &u32| {
        let status = std::fs::read_to_string(format!("/proc/{id}/status")).ok()?;
        Some(status.split_once("RssAnon:")?.1.split_whitespace().next()?.parse::<u64>().ok()? >> 10)
    };
    let nodes = || rig.cluster.process_ids().iter().filter_map(memory_mib).max();
    let (before, began) = (nodes(), Instant::now());
    let mut child = rig.command(0, line).stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?;
    let (mut of_command, mut of_nodes) = (None, None);
    while child.try_wait()?.is_none() {
        of_command = of_command.max(child.id().as_ref().and_then(memory_mib));
        of_nodes = of_nodes.max(nodes());
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let (took, output) = (began.elapsed().as_secs_f64(), child.wait_with_output().await?);
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).into());
    }
    let [command, before, peak] = [of_command, before, of_nodes].map(Option::unwrap_or_default);
    let rate = mib as f64 / took;
    println!(
        "{line}: {took:.1} s, {rate:.0} MiB/s; command {command} MiB; largest node {before}, then {peak} MiB"
    );
    Ok(())
}

fn disk_rate(rig: &Rig, mib: usize) -> std::io::Result<f64> {
    let (mut file, began) = (tempfile::tempfile_in(&rig.dir)?, Instant::now());
    let block = vec![0x5a; 1 << 20];
    (0..mib).try_for_each(|_| file.write_all(&block))?;
    file.sync_all().map(|()| mib as f64 / began.elapsed().as_secs_f64())
}

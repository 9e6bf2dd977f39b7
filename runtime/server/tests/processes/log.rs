//! The log and the standard streams, whatever reads them.

use std::fs::File;
use std::io::PipeReader;
#[cfg(not(feature = "otlp"))]
use std::io::{BufRead, BufReader};
use std::process::Stdio;

use polyraft_server::chaos::endpoint::{KeyspaceEndpoint, connection};
use polyraft_server::chaos::nodes::NodeAddresses;
use polyraft_server::proto::etcdserverpb::PutRequest;

use crate::process::{DEADLINE, POLL, Process, dev};

/// Goal: `--log-format json` makes each line an object, and a build without traces says so to a user who asks
/// for them. Method: the first line of a process that is asked.
#[cfg(not(feature = "otlp"))]
#[test]
fn lines_are_objects_and_missing_traces_are_told_of() {
    let dir = tempfile::tempdir().unwrap();
    let (mut command, _) = dev(dir.path());
    command
        .args(["--log-format", "json"])
        .env("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "http://127.0.0.1:4317")
        .env_remove("OTEL_EXPORTER_OTLP_ENDPOINT")
        .stdout(Stdio::null())
        .stderr(Stdio::piped());
    let mut process = Process::start(&mut command);
    let mut first = String::new();
    BufReader::new(process.0.stderr.take().expect("asked for"))
        .read_line(&mut first)
        .expect("text");
    let line: serde_json::Value = serde_json::from_str(&first).expect(&first);
    assert_eq!(line["level"], "WARN");
    assert_eq!(line["variable"], "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT");
    assert_eq!(line["message"], "traces are not exported: built without the feature `otlp`");
}

/// What takes the output of a process.
#[derive(Debug, Clone, Copy)]
enum Reader {
    Gone,
    StandsStill,
    FullDisk,
}

impl Reader {
    /// One stream that it takes, twice, and what must be kept while that is so.
    fn streams(self) -> ([Stdio; 2], Option<PipeReader>) {
        let (reader, writer) = std::io::pipe().expect("a pipe");
        let pipe = || Stdio::from(writer.try_clone().expect("a descriptor"));
        let full = || Stdio::from(File::create("/dev/full").expect("Linux has one"));
        match self {
            Self::Gone => ([pipe(), pipe()], None),
            Self::StandsStill => ([pipe(), pipe()], Some(reader)),
            Self::FullDisk => ([full(), full()], None),
        }
    }
}

/// Goal: a cluster whose output nobody takes forms, serves and stops. Method: `dev` logs on all of its threads, and
/// more than a pipe holds.
#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_serves_whatever_becomes_of_its_output() {
    for reader in [Reader::Gone, Reader::StandsStill, Reader::FullDisk] {
        let dir = tempfile::tempdir().unwrap();
        let (mut command, port) = dev(dir.path());
        let ([stdout, stderr], kept) = reader.streams();
        command.env("RUST_LOG", "trace").stdout(stdout).stderr(stderr);
        let mut process = Process::start(&mut command);
        // It holds the ends that write.
        drop(command);
        put(port).await;
        let ended = tokio::task::spawn_blocking(move || process.stop());
        assert!(ended.await.expect("no panic").success(), "{reader:?}");
        drop(kept);
    }
}

/// Writes to the first node of a development cluster, as soon as that is possible.
async fn put(port: u16) {
    let client = ([127, 0, 0, 1], port).into();
    let addresses = NodeAddresses { node: 1, client, admin: client };
    let mut endpoint = KeyspaceEndpoint::new(1, &connection(&addresses), "default");
    let until = std::time::Instant::now() + DEADLINE;
    let put = PutRequest { key: "key".into(), ..PutRequest::default() };
    while let Err(status) = endpoint.put(put.clone(), DEADLINE).await {
        assert!(std::time::Instant::now() < until, "{status}");
        tokio::time::sleep(POLL).await;
    }
}

/// Goal: the filter `polyraft_server=debug` covers the crates that the server is made of. Method: read their log calls.
#[test]
fn every_log_call_of_a_service_names_its_target() {
    let runtime = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let (mut paths, mut calls) = (vec![runtime.join("service/src"), runtime.join("etcd/src")], 0);
    while let Some(path) = paths.pop() {
        if path.is_dir() {
            paths.extend(path.read_dir().unwrap().map(|entry| entry.unwrap().path()));
            continue;
        }
        let text = std::fs::read_to_string(&path).unwrap();
        for level in ["error", "warn", "info", "debug", "trace"] {
            for call in text.split(&format!("tracing::{level}!(")).skip(1) {
                assert!(call.trim_start().starts_with("target: "), "{}", path.display());
                calls += 1;
            }
        }
    }
    assert!(calls > 0, "no log call was found");
}

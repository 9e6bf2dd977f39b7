//! Goal: a service with its own runtime, server and recorder takes the parts of a `Program`, and its failures are the program's.
//!
//! Method: programs in this process, one after the other, since they share its signals.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use polyraft::certificates::{CertificateAuthority, Validity};
use polyraft::{ApplyContext, ApplyError, Bytes, NodeId, Response, State, StateMachine};
use polyraft_api::admin_client::get;
use polyraft_harness::layout::{Addresses, ClusterLayout};
use polyraft_service::{Context, NodeArgs, Program, metrics_builder};
use rustix::process::{Signal, getpid, kill_process};
use tokio::time::{sleep, timeout};

const DEADLINE: Duration = Duration::from_secs(120);

struct Echo;

impl StateMachine for Echo {
    fn apply(
        &mut self,
        _: &mut dyn State,
        _: &ApplyContext,
        command: &[u8],
    ) -> Result<Response, ApplyError> {
        Ok(Response::Accepted(Bytes::copy_from_slice(command)))
    }

    fn query(&self, _: &dyn State, _: &[u8]) -> Result<Bytes, ApplyError> {
        Ok(Bytes::new())
    }
}

/// One node with the group `default`, and a recorder that has one counter.
fn prepare(dir: &tempfile::TempDir) -> (Program, NodeArgs, Addresses) {
    let layout = ClusterLayout::new(dir.path(), "parts", 1).expect("free ports");
    let authority =
        CertificateAuthority::create("parts", Validity::default()).expect("a good name");
    authority.save(&layout.certs).expect("there is room");
    authority.issue(NodeId::new(1)).expect("a good id").save(&layout.certs).expect("there is room");
    std::fs::write(layout.config_file(1), layout.configuration(1, &[1])).expect("there is room");
    let recorder = metrics_builder().expect("good buckets").build_recorder();
    metrics::with_local_recorder(&recorder, || metrics::counter!("stamps_total").increment(7));
    let program = Program::new("parts").named_groups(0, |_, _| Echo).metrics(recorder.handle());
    (program, NodeArgs::new(layout.config_file(1)), layout.nodes[0])
}

/// Waits until a page, or its refusal, has this text.
async fn shows(address: SocketAddr, path: &str, text: &str) {
    let mut seen = String::new();
    let asking = async {
        while !seen.contains(text) {
            sleep(Duration::from_millis(20)).await;
            seen = match get(&address.to_string(), path).await {
                Ok(page) => format!("200 {}", String::from_utf8_lossy(&page)),
                Err(error) => error.reason().unwrap_or_default().to_owned(),
            };
        }
    };
    let outcome = timeout(DEADLINE, asking).await;
    assert!(outcome.is_ok(), "{path} lacks {text:?}: {seen}");
}

async fn a_server_that_ends_fails_the_program() {
    let dir = tempfile::tempdir().expect("a directory");
    let (program, args, _) = prepare(&dir);
    let service =
        async |mut context: Context| context.serve_with(|_| async { std::io::Result::Ok(()) });
    let failure = timeout(DEADLINE, program.run(args, service))
        .await
        .expect("it ends")
        .expect_err("it fails");
    assert_eq!(failure.to_string(), "the service's server has ended before Context::stopped");
}

async fn the_parts_serve_and_a_panic_in_the_stop_fails_the_program() {
    let dir = tempfile::tempdir().expect("a directory");
    let (program, args, Addresses { client, admin, .. }) = prepare(&dir);
    let service = async |mut context: Context| {
        shows(admin, "/readyz/keyspace", "has not begun to serve its port").await;
        assert!(context.node().fitness().refusal("").is_some(), "its leaders must move");
        let (routes, stopped) = (context.admin_routes(), context.stopped());
        let routes = routes.into_make_service_with_connect_info::<SocketAddr>();
        context.serve_with(|port| async {
            axum::serve(port, routes).with_graceful_shutdown(stopped).await
        })?;
        shows(admin, "/readyz/keyspace", "200 ok").await;
        shows(client, "/metrics", "stamps_total 7").await;
        assert_eq!(
            context.node().ensure_group("default").await?.propose("echo").await?.response,
            Response::Accepted("echo".into())
        );

        let stopped = context.stopped();
        context.spawn(async {
            stopped.await;
            panic!("out of paper")
        });
        Ok(kill_process(getpid(), Signal::TERM)?)
    };
    let failure = timeout(4 * DEADLINE, program.run(args, service))
        .await
        .expect("it ends")
        .expect_err("it fails");
    assert_eq!(failure.to_string(), "a task of the service has panicked: out of paper");
}

#[expect(clippy::disallowed_methods, reason = "no timer of the runtime fires while it blocks")]
async fn the_probe_says_that_the_service_blocks_its_threads() {
    let dir = tempfile::tempdir().expect("a directory");
    let (program, args, Addresses { admin, .. }) = prepare(&dir);
    let probe = move || {
        let (mut stream, mut answer) = (TcpStream::connect(admin)?, String::new());
        stream.set_read_timeout(Some(DEADLINE / 4))?;
        stream.write_all(b"GET /livez HTTP/1.0\r\n\r\n")?;
        stream.read_to_string(&mut answer).map(|_| answer)
    };
    let service = async |_: Context| {
        let blocking = tokio::spawn(async move {
            let began = Instant::now();
            while probe()?.contains(" 200 OK") && began.elapsed() < DEADLINE / 2 {
                std::thread::sleep(Duration::from_millis(200));
            }
            probe()
        });
        Err(blocking.await??.into())
    };
    let ended = timeout(DEADLINE, program.run(args, service)).await.expect("it ends");
    let answer = ended.expect_err("its error is the answer").to_string();
    assert!(answer.ends_with("the service blocks its threads\n"), "{answer}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_service_takes_the_parts() {
    // After any stop, a signal ends the process.
    the_parts_serve_and_a_panic_in_the_stop_fails_the_program().await;
    a_server_that_ends_fails_the_program().await;
    the_probe_says_that_the_service_blocks_its_threads().await;
}

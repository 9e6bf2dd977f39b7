//! Which certificate is in force after its files have changed.

use std::time::SystemTime;

use super::*;

const DAY: Duration = Duration::from_secs(86_400);

/// Writes a certificate that is valid for a day from `start` on, and returns it.
fn write(config: &ClientTlsConfig, start: SystemTime) -> Vec<u8> {
    let mut params = rcgen::CertificateParams::default();
    (params.not_before, params.not_after) = (start.into(), (start + DAY).into());
    let key = rcgen::KeyPair::generate().unwrap();
    let pem = params.self_signed(&key).unwrap().pem();
    std::fs::write(&config.key, key.serialize_pem()).unwrap();
    std::fs::write(&config.cert, &pem).unwrap();
    pem.into_bytes()
}

fn files(dir: &Path) -> ClientTlsConfig {
    ClientTlsConfig { cert: dir.join("cert"), key: dir.join("key"), ca: None, crl: None }
}

#[test]
fn an_expired_certificate_replaces_only_another_one() {
    let (dir, now) = (tempfile::tempdir().unwrap(), SystemTime::now());
    let config = files(dir.path());
    write(&config, now - 3 * DAY);
    let tls = ClientTls::load(&config).unwrap();
    for start in [now - 2 * DAY, now - DAY / 2] {
        let written = write(&config, start);
        tls.reload();
        assert_eq!(tls.lock().chain, written);
    }
    let valid = tls.lock().in_force.clone();
    write(&config, now - 2 * DAY);
    tls.reload();
    (0..3).for_each(|_| tls.poll());
    assert!(Arc::ptr_eq(&tls.lock().in_force, &valid));
}

#[tokio::test]
async fn a_certificate_that_comes_early_is_used_from_its_start_on() {
    let dir = tempfile::tempdir().unwrap();
    let config = files(dir.path());
    write(&config, SystemTime::now() - DAY / 2);
    let tls = ClientTls::load(&config).unwrap();
    let start = SystemTime::now() + Duration::from_secs(3);
    let early = write(&config, start);
    while tls.lock().chain != early {
        assert!(SystemTime::now() < start + Duration::from_secs(60), "it is never used");
        tokio::time::sleep(Duration::from_millis(50)).await;
        tls.poll();
    }
    // A certificate has whole seconds.
    assert!(SystemTime::now() + Duration::from_secs(1) >= start);
}

#[tokio::test]
async fn a_node_refuses_its_clients_for_as_long_as_its_certificate_has_expired() {
    let (dir, now) = (tempfile::tempdir().unwrap(), SystemTime::now());
    let config = files(dir.path());
    write(&config, now - 2 * DAY);
    let tls = Arc::new(ClientTls::load(&config).unwrap());
    let machine = || polyraft::NoMachine::new("no group is used".to_owned());
    let cluster = polyraft::LocalCluster::start(1, machine).await.unwrap();
    let node = cluster.node(1);
    tokio::spawn(tls.clone().report_dates(node.clone(), vec!["log".into()]));
    for is_refused in [true, false] {
        let deadline = Instant::now() + Duration::from_secs(60);
        while node.fitness().refusal("log").is_some() != is_refused {
            assert!(Instant::now() < deadline, "refused: {}", !is_refused);
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        write(&config, now - DAY / 2);
        tls.reload();
    }
    cluster.stop().await;
}

//! The certificate files of a node: judged as one, polled, and used when they have changed.
//!
//! ```text
//! files ─every interval→ content ─twice the same, and new→ judged ─→ transport
//!                                                └ refused: said, counted, the old stay in force
//! ```
//!
//! Promise: a half-written set of files is not used: a change counts once two polls agree on it, and a
//! key that is not its certificate's is refused. The same refused content is tried once. Content
//! counts, not times: whatever replaces a file, also a link or a mount, is seen. The start, a reload and
//! [`NodeConfig::check_certificates`] share one judgement.
//! Not here: the rules (`polyraft-transport`); making certificates ([`crate::certificates`]).

use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use polyraft_core::ids::NodeId;
use polyraft_transport::{ClusterName, Identity, IdentityFiles, QuicTransport};

use crate::config::{NodeConfig, TlsPaths};
use crate::node_error::ReloadError;
use crate::node_status::CertificateStatus;

impl NodeConfig {
    /// Checks the certificate files that this configuration names, by the same rules as a start and a
    /// reload: whether each can be read, whether certificate and key are this node's and belong
    /// together, and whether peers that trust the same would accept them now, by authority, purpose,
    /// dates and revocation lists. Reads a few small files.
    ///
    /// Returns every problem with its file; [`ReloadError::told`] says the cause too. With any of them a
    /// reload is refused. A start is not if only peers would refuse the certificate
    /// ([`ReloadError::is_for_peers`]): a clock that is set or a renewed file mends that while it runs.
    pub fn check_certificates(&self) -> Vec<ReloadError> {
        let place = Place::of(self);
        place.judge(place.read()).1
    }
}

/// Where a node's certificate files are, and whose they must be.
struct Place {
    paths: TlsPaths,
    cluster: ClusterName,
    node: NodeId,
}

/// What the files hold; one that cannot be read is `None`.
#[derive(Clone, Default, PartialEq, Eq)]
struct Content {
    chain: Option<Vec<u8>>,
    key: Option<Vec<u8>>,
    roots: Option<Vec<u8>>,
    crls: Option<Vec<u8>>,
}

/// One reading of the files: what they hold, and which cannot be read.
struct Reading {
    content: Content,
    unreadable: Vec<ReloadError>,
}

impl Place {
    fn of(config: &NodeConfig) -> Self {
        let cluster = ClusterName::new(config.cluster().name());
        let cluster = cluster.expect("a configuration's rule for the name is the same");
        Self { paths: config.tls().clone(), cluster, node: config.node_id() }
    }

    fn read(&self) -> Reading {
        let mut unreadable = Vec::new();
        let mut read = |path: &Path| {
            let failed = |source| ReloadError::ReadFile { path: path.to_owned(), source };
            std::fs::read(path).map_err(|error| unreadable.push(failed(error))).ok()
        };
        let content = Content {
            chain: read(&self.paths.cert),
            key: read(&self.paths.key),
            roots: read(&self.paths.ca),
            crls: self.paths.crl.as_deref().and_then(read),
        };
        Reading { content, unreadable }
    }

    /// What the node can start with, if there is that, and everything that is wrong.
    fn judge(&self, reading: Reading) -> (Option<Identity>, Vec<ReloadError>) {
        let Reading { content: Content { chain, key, roots, crls }, unreadable: mut problems } =
            reading;
        let files = IdentityFiles {
            chain: chain.as_deref(),
            key: key.as_deref(),
            roots: roots.as_deref(),
            crls: crls.as_deref(),
        };
        let (identity, found) = files.judge(&self.cluster, self.node);
        let identity = identity.filter(|_| problems.is_empty());
        problems.extend(found.into_iter().map(|error| ReloadError::identity(&self.paths, error)));
        (identity, problems)
    }
}

/// A node's certificate files, and what was last made of them.
pub(crate) struct CertificateFiles {
    place: Place,
    state: Mutex<State>,
}

struct State {
    /// What was used or refused last.
    tried: Content,
    /// What the previous poll saw, if it was another.
    seen: Option<Content>,
    reloads: u64,
    failed: u64,
    last_error: Option<String>,
}

impl CertificateFiles {
    /// Reads the files for a node's start.
    ///
    /// # Errors
    /// One cannot be read, or they are not what they should be.
    pub(crate) fn open(config: &NodeConfig) -> Result<(Self, Identity), ReloadError> {
        let place = Place::of(config);
        let reading = place.read();
        let tried = reading.content.clone();
        let (identity, problems) = place.judge(reading);
        let Some(identity) = identity else {
            return Err(ReloadError::of(problems).expect("without a problem there is an identity"));
        };
        for problem in problems {
            tracing::warn!(
                error = problem.told(),
                "this node starts, and its peers will refuse it"
            );
        }
        let state = State { tried, seen: None, reloads: 0, failed: 0, last_error: None };
        Ok((Self { place, state: Mutex::new(state) }, identity))
    }

    /// Reads the files and uses what they hold.
    ///
    /// # Errors
    /// Why they are not used; what was in force stays.
    pub(crate) fn reload(&self, transport: &QuicTransport) -> Result<(), ReloadError> {
        // Before the lock: a status does not wait for a disk.
        let reading = self.place.read();
        self.apply(&mut self.lock(), reading, transport)
    }

    /// One poll: uses what the files hold if it is new, and no longer changes.
    fn poll(&self, transport: &QuicTransport) {
        let reading = self.place.read();
        let mut state = self.lock();
        if let Some(error) = ReloadError::of(reading.unreadable) {
            state.seen = None;
            // Absent for a moment, perhaps: said in the status, and logged once.
            let text = error.told();
            if state.last_error.as_ref() != Some(&text) {
                tracing::warn!(
                    error = text,
                    "certificate files; the old certificates stay in force"
                );
                state.last_error = Some(text);
            }
        } else if reading.content == state.tried {
            state.seen = None;
        } else if state.seen.as_ref() == Some(&reading.content) {
            let reading = Reading { content: reading.content, unreadable: Vec::new() };
            // Logged and counted there; nobody waits for the answer.
            let _ = self.apply(&mut state, reading, transport);
        } else {
            state.seen = Some(reading.content);
        }
    }

    fn apply(
        &self,
        state: &mut State,
        reading: Reading,
        transport: &QuicTransport,
    ) -> Result<(), ReloadError> {
        if reading.unreadable.is_empty() {
            state.tried = reading.content.clone();
        }
        state.seen = None;
        let used = match self.place.judge(reading) {
            (Some(identity), problems) if problems.is_empty() => transport
                .reload(identity)
                .map_err(|source| ReloadError::identity(&self.place.paths, source)),
            (_, problems) => {
                Err(ReloadError::of(problems).expect("without a problem there is an identity"))
            }
        };
        match &used {
            Ok(()) => {
                let identity = transport.identity();
                let (serial, expires) = (&identity.leaf().serial, identity.leaf().not_after);
                state.reloads += 1;
                state.last_error = None;
                tracing::info!(serial, expires, "certificates reloaded");
            }
            Err(error) => {
                let text = error.told();
                state.failed += 1;
                tracing::error!(error = text, "certificates refused; the old ones stay in force");
                state.last_error = Some(text);
            }
        }
        let outcome = if used.is_ok() { "ok" } else { "failed" };
        metrics::counter!("polyraft_certificate_reloads_total", "outcome" => outcome).increment(1);
        used
    }

    /// As of now.
    pub(crate) fn status(&self, transport: &QuicTransport) -> CertificateStatus {
        let (state, identity) = (self.lock(), transport.identity());
        CertificateStatus {
            leaf: identity.leaf().clone(),
            authorities: identity.authorities().to_vec(),
            reloads: state.reloads,
            reloads_failed: state.failed,
            last_error: state.last_error.clone(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Polls `files` every `interval`, as long as the node is there.
pub(crate) async fn watch(
    files: Weak<CertificateFiles>,
    transport: Weak<QuicTransport>,
    interval: Duration,
) {
    loop {
        tokio::time::sleep(interval).await;
        let (Some(files), Some(transport)) = (files.upgrade(), transport.upgrade()) else { return };
        // Files: not on a thread that serves.
        let polled = tokio::task::spawn_blocking(move || files.poll(&transport)).await;
        if polled.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;
    use crate::config::cluster::ClusterConfig;
    use crate::tls::certificates::{AuthorityDir, Validity};

    const ONE: NodeId = NodeId::new(1);

    /// The files of node 1, with a revocation list, and the configuration that names them.
    fn node() -> (TempDir, NodeConfig) {
        let dir = tempfile::tempdir().unwrap();
        let authority = AuthorityDir::init(dir.path(), "demo", Validity::default()).unwrap();
        authority.issue(ONE).unwrap();
        let config = NodeConfig::builder()
            .cluster(ClusterConfig::builder("demo").node(ONE, "127.0.0.1:7400"))
            .node_id(ONE)
            .data_dir(dir.path())
            .listen("127.0.0.1:7400".parse().unwrap())
            .tls(TlsPaths::in_dir(dir.path(), ONE).with_crl(dir.path().join("crl.pem")));
        (dir, config.build().unwrap())
    }

    fn told(config: &NodeConfig) -> Vec<String> {
        config.check_certificates().iter().map(ReloadError::told).collect()
    }

    #[test]
    fn every_file_with_a_problem_is_named() {
        let (dir, config) = node();
        assert_eq!(told(&config), [""; 0]);
        let path = |name: &str| dir.path().join(name);
        std::fs::remove_file(path("ca.pem")).unwrap();
        std::fs::write(path("crl.pem"), "").unwrap();
        std::fs::write(path("node-1.key"), "nothing").unwrap();
        let problems = told(&config);
        assert_eq!(problems.len(), 3, "{problems:?}");
        for (problem, parts) in problems.iter().zip([
            ["ca.pem", "No such file"],
            ["node-1.key", "no private key"],
            ["crl.pem", "empty"],
        ]) {
            assert!(parts.iter().all(|part| problem.contains(part)), "{problem}");
        }
        let error = CertificateFiles::open(&config).err().unwrap();
        let text = error.told();
        assert!(problems.iter().all(|problem| text.contains(problem)), "{text}");
    }

    /// Goal: a start uses a certificate that only peers refuse, with the same words as the check.
    #[test]
    fn a_start_leaves_to_peers_what_is_theirs() {
        let (dir, config) = node();
        let authority = AuthorityDir::new(dir.path());
        authority.revoke_node(ONE).unwrap();
        let problems = config.check_certificates();
        assert!(problems.len() == 1 && problems[0].is_for_peers(), "{problems:?}");
        assert!(problems[0].told().contains("revoked"), "{problems:?}");
        assert!(CertificateFiles::open(&config).is_ok());
    }
}

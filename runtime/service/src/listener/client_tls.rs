//! TLS on the client ports: the server's certificate, and clients' certificates, which name their users.
//!
//! ```text
//! files ─start, SIGHUP, a change→ judged ─→ [settings in force] ─handshake→ stream, user
//! ```
//!
//! Promise: if new files are invalid, the old certificates stay in use; open connections are not touched. A certificate that
//! has expired never replaces a valid one, and one that is not valid yet waits until it is. A changed file is used only after
//! two reads have returned the same content, so half-written files are ignored.
//! Not here: what a user may do, which each service decides.

mod crypto;
mod dates;
mod version_1;

use std::error::Error;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use polyraft::certificates::{certificates_in, key_in, lists_in};
use polyraft::{Node, config_text};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::{RootCertStore, ServerConfig};
use serde::{Deserialize, Serialize};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use x509_parser::prelude::{CertificateRevocationList, FromDer as _, X509Certificate};

pub(crate) use self::dates::first_end;
use self::dates::{check_dates, tell_dates};
use self::version_1::WithVersion1;

/// The name by which log filters know this module.
const LOG_TARGET: &str = "polyraft_server::client_tls";

/// Shortest time between two log lines about refused clients.
const REFUSAL_INTERVAL: Duration = Duration::from_secs(10);

/// Between two checks of the dates of the certificate in force.
const DATES_INTERVAL: Duration = Duration::from_secs(1);

/// The table of the configuration, unless another is named.
const TABLE: &str = "server.client_tls";

/// The `[server.client_tls]` table. The files may be PEM or DER, and are read again when they change.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
pub struct ClientTlsConfig {
    /// The server's certificate chain, its own certificate first.
    #[serde(deserialize_with = "config_text::path")]
    pub cert: PathBuf,
    /// Its private key.
    #[serde(deserialize_with = "config_text::path")]
    pub key: PathBuf,
    /// Certificate authorities for clients. If set, every client needs a certificate from one of them. The common name in
    /// it is the user name, unless the client signs in with a password. Default: none.
    #[serde(default, deserialize_with = "config_text::path")]
    pub ca: Option<PathBuf>,
    /// Revocation lists of these authorities. Default: none.
    #[serde(default, deserialize_with = "config_text::path")]
    pub crl: Option<PathBuf>,
}

/// Why a file of `[server.client_tls]` cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{table}.{key}: {} cannot be used", path.display())]
pub struct ClientTlsError {
    table: &'static str,
    key: &'static str,
    path: PathBuf,
    #[source]
    source: Box<dyn Error + Send + Sync>,
}

impl ClientTlsError {
    fn in_table(self, table: &'static str) -> Self {
        Self { table, ..self }
    }
}

/// The common name of a client's certificate.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct CertifiedUser(pub Arc<str>);

impl CertifiedUser {
    /// The user with this name.
    pub fn new(name: Arc<str>) -> Self {
        Self(name)
    }
}

/// Contents of the files.
#[derive(Clone, PartialEq, Eq)]
struct Content {
    cert: Vec<u8>,
    key: Vec<u8>,
    ca: Option<Vec<u8>>,
    crl: Option<Vec<u8>>,
}

/// The TLS settings in use.
pub struct ClientTls {
    table: &'static str,
    config: ClientTlsConfig,
    state: Mutex<State>,
}

struct State {
    in_force: Arc<ServerConfig>,
    /// Its certificates.
    chain: Vec<u8>,
    /// Whether `tried` was refused only for its dates.
    awaits_dates: bool,
    /// Contents that were used or refused last.
    tried: Content,
    /// Contents at the previous poll, if they were different.
    seen: Option<Content>,
    /// When a refused client was logged last.
    refused: Option<Instant>,
}

impl ClientTls {
    /// Reads the files for a start.
    ///
    /// # Errors
    /// One cannot be used.
    pub fn load(config: &ClientTlsConfig) -> Result<Self, ClientTlsError> {
        Self::load_table(TABLE, config)
    }

    /// As [`Self::load`], for the table of the configuration with this name.
    ///
    /// # Errors
    /// As for [`Self::load`].
    pub fn load_table(
        table: &'static str,
        config: &ClientTlsConfig,
    ) -> Result<Self, ClientTlsError> {
        let tried = config.read().map_err(|error| error.in_table(table))?;
        let in_force = config.judge(&tried).map_err(|error| error.in_table(table))?;
        tell_dates(table, &tried.cert);
        let chain = tried.cert.clone();
        let state =
            State { in_force, chain, awaits_dates: false, tried, seen: None, refused: None };
        Ok(Self { table, config: config.clone(), state: Mutex::new(state) })
    }

    /// Whether the files can be used today.
    ///
    /// # Errors
    /// As for [`Self::load`], or clients refuse the certificate for its dates: a node starts with it all the same.
    pub fn check(config: &ClientTlsConfig) -> Result<(), ClientTlsError> {
        Self::check_table(TABLE, config)
    }

    /// As [`Self::check`], for the table of the configuration with this name.
    ///
    /// # Errors
    /// As for [`Self::check`].
    pub fn check_table(
        table: &'static str,
        config: &ClientTlsConfig,
    ) -> Result<(), ClientTlsError> {
        let checked = config.read().and_then(|content| {
            config.judge(&content)?;
            check_dates(&content.cert).map_err(wrong("cert", &config.cert))
        });
        checked.map_err(|error| error.in_table(table))
    }

    /// Loads the files again, and logs and counts the outcome.
    pub fn reload(&self) {
        let _ = self.try_reload();
    }

    /// The same, and returns why the old ones stay.
    pub(crate) fn try_reload(&self) -> Result<(), ClientTlsError> {
        // Before the lock: no handshake waits for a disk.
        let content = self.config.read();
        self.apply(&mut self.lock(), content)
    }

    /// While the certificate in force is outside its dates, tells the cluster that `node` serves no client of these `kinds`.
    /// Runs until it is dropped.
    pub async fn report_dates(self: Arc<Self>, node: Node, kinds: Vec<String>) {
        let mut reported = None;
        loop {
            let chain = self.lock().chain.clone();
            let why = check_dates(&chain)
                .err()
                .map(|why| format!("clients refuse {}.cert: {why}", self.table));
            if why != reported {
                why.iter().for_each(|why| tracing::error!(target: LOG_TARGET, "{why}"));
                kinds.iter().for_each(|kind| {
                    node.fitness().set_refusal_by(self.table, kind, why.as_deref())
                });
                reported = why;
            }
            tokio::time::sleep(DATES_INTERVAL).await;
        }
    }

    /// Loads the files again if they have changed and two reads agree.
    fn poll(&self) {
        let content = self.config.read();
        let mut state = self.lock();
        // A refusal is logged.
        match content {
            Ok(content) if content == state.tried => {
                state.seen = None;
                if state.awaits_dates && check_dates(&content.cert).is_ok() {
                    let _ = self.apply(&mut state, Ok(content));
                }
            }
            Ok(content) if state.seen.as_ref() == Some(&content) => {
                let _ = self.apply(&mut state, Ok(content));
            }
            // A missing file may be about to be replaced: no error yet.
            content => state.seen = content.ok(),
        }
    }

    fn apply(
        &self,
        state: &mut State,
        content: Result<Content, ClientTlsError>,
    ) -> Result<(), ClientTlsError> {
        state.seen = None;
        let judged = content.and_then(|content| {
            state.tried = content;
            state.awaits_dates = false;
            let settings = self.config.judge(&state.tried)?;
            match check_dates(&state.tried.cert) {
                Err(why) if check_dates(&state.chain).is_ok() => {
                    state.awaits_dates = true;
                    Err(wrong("cert", &self.config.cert)(why))
                }
                _ => Ok(settings),
            }
        });
        let judged = judged.map(|settings| state.in_force = settings);
        let judged = judged.map_err(|error| error.in_table(self.table));
        let outcome = match &judged {
            Ok(()) => {
                state.chain.clone_from(&state.tried.cert);
                tell_dates(self.table, &state.chain);
                tracing::info!(target: LOG_TARGET, "certificates for clients reloaded");
                "ok"
            }
            Err(error) => {
                let error = error as &dyn Error;
                tracing::error!(target: LOG_TARGET, error, "certificates for clients refused; the old ones stay");
                "failed"
            }
        };
        metrics::counter!("polyraft_certificate_reloads_total", "outcome" => outcome).increment(1);
        judged
    }

    /// Polls the files every `interval`, until it is dropped.
    pub async fn watch(self: Arc<Self>, interval: Duration) {
        loop {
            tokio::time::sleep(interval).await;
            let files = self.clone();
            // Reading files may block.
            let _ = tokio::task::spawn_blocking(move || files.poll()).await;
        }
    }

    /// Secures a connection. The user is `None` without a certificate, or if that has no common name.
    ///
    /// # Errors
    /// The client does not speak TLS, or its certificate is refused.
    pub(super) async fn accept(
        &self,
        stream: TcpStream,
    ) -> io::Result<(TlsStream<TcpStream>, Option<CertifiedUser>)> {
        let in_force = self.lock().in_force.clone();
        let peer = stream.peer_addr()?;
        let accepted = TlsAcceptor::from(in_force).accept(stream).await;
        let stream = accepted.inspect_err(|error| self.log_refusal(peer, error))?;
        let chain = stream.get_ref().1.peer_certificates();
        let user = chain.and_then(|chain| common_name(chain.first()?));
        Ok((stream, user))
    }

    /// The client itself learns only that it is refused. One that merely closes, as probes do, is not logged.
    fn log_refusal(&self, peer: std::net::SocketAddr, error: &io::Error) {
        let Some(error) = error.get_ref().and_then(|it| it.downcast_ref::<rustls::Error>()) else {
            return;
        };
        let mut state = self.lock();
        if state.refused.is_none_or(|last| last.elapsed() >= REFUSAL_INTERVAL) {
            state.refused = Some(Instant::now());
            let cure = cure_for(error).replace(TABLE, self.table);
            tracing::warn!(target: LOG_TARGET, %peer, %error, cure, "a client's TLS handshake failed");
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ClientTlsConfig {
    fn read(&self) -> Result<Content, ClientTlsError> {
        let read = |key, path: &Path| std::fs::read(path).map_err(wrong(key, path));
        let optional =
            |key, path: &Option<PathBuf>| path.as_deref().map(|path| read(key, path)).transpose();
        Ok(Content {
            cert: read("cert", &self.cert)?,
            key: read("key", &self.key)?,
            ca: optional("ca", &self.ca)?,
            crl: optional("crl", &self.crl)?,
        })
    }

    fn judge(&self, content: &Content) -> Result<Arc<ServerConfig>, ClientTlsError> {
        let chain = certificates_in(&content.cert).map_err(wrong("cert", &self.cert))?;
        let key = key_in(&content.key).map_err(wrong("key", &self.key))?;
        let key = PrivateKeyDer::try_from(key).map_err(wrong("key", &self.key))?;
        let mut settings = ServerConfig::builder_with_provider(Arc::new(crypto::provider()))
            .with_safe_default_protocol_versions()
            .map_err(wrong("cert", &self.cert))?
            .with_client_cert_verifier(self.verifier(content)?)
            .with_single_cert(chain.into_iter().map(CertificateDer::from).collect(), key)
            // The error text does not contain the key.
            .map_err(wrong("key", &self.key))?;
        settings.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        Ok(Arc::new(settings))
    }

    /// The verifier of clients' certificates.
    fn verifier(&self, content: &Content) -> Result<Arc<dyn ClientCertVerifier>, ClientTlsError> {
        let (Some(path), Some(ca)) = (&self.ca, &content.ca) else {
            return match &self.crl {
                Some(path) => Err(wrong("crl", path)("it needs server.client_tls.ca beside it")),
                None => Ok(WebPkiClientVerifier::no_client_auth()),
            };
        };
        let authorities = certificates_in(ca).map_err(wrong("ca", path))?;
        let list_path = self.crl.as_deref().unwrap_or(path);
        let lists = content.crl.as_deref().map(lists_in).transpose();
        let lists = lists.map_err(wrong("crl", list_path))?.unwrap_or_default();
        if !lists.is_empty() && !lists.iter().any(|list| is_list_of(list, &authorities)) {
            let rule =
                "none of its lists is of an authority in the file `ca`: nobody would be revoked";
            return Err(wrong("crl", list_path)(rule));
        }
        let mut roots = RootCertStore::empty();
        for root in &authorities {
            roots.add(root[..].into()).map_err(wrong("ca", path))?;
        }
        let provider = Arc::new(crypto::provider());
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider)
            .with_crls(lists.iter().cloned().map(Into::into))
            // An authority without a revocation list has revoked nothing.
            .allow_unknown_revocation_status();
        let others = verifier.build().map_err(|error| {
            let rule = "a list must be of version 2, which `openssl ca` writes if its configuration has crlnumber";
            wrong("crl", list_path)(format!("{error}; {rule}"))
        })?;
        Ok(Arc::new(WithVersion1 { others, authorities, lists }))
    }
}

fn cure_for(error: &rustls::Error) -> &'static str {
    use rustls::Error::{
        AlertReceived, InvalidCertificate, InvalidMessage, NoCertificatesPresented,
    };
    match error {
        NoCertificatesPresented => {
            "give the client a certificate of server.client_tls.ca, with a key of RSA, P-256, P-384 or Ed25519"
        }
        InvalidCertificate(_) => {
            "issue the client a certificate of server.client_tls.ca: valid today, with CA:FALSE, for clientAuth or without \
             extendedKeyUsage, without critical policies, and signed with SHA-256 or SHA-384. An intermediate authority must \
             add an extension"
        }
        InvalidMessage(_) => "the client must use https://, or Kafka's SSL or SASL_SSL",
        AlertReceived(alert) if *alert != rustls::AlertDescription::HandshakeFailure => {
            "the client must trust server.client_tls.cert, under the name that it dials"
        }
        _ => "the client must speak TLS 1.2 or 1.3, with keys of RSA, P-256, P-384 or Ed25519",
    }
}

/// Whether an authority signs such lists as this one, by its name.
fn is_list_of(list: &[u8], authorities: &[Vec<u8>]) -> bool {
    let Ok((_, list)) = CertificateRevocationList::from_der(list) else { return false };
    authorities.iter().any(|der| {
        let authority = X509Certificate::from_der(der);
        authority.is_ok_and(|(_, authority)| authority.subject().as_raw() == list.issuer().as_raw())
    })
}

fn wrong<E: Into<Box<dyn Error + Send + Sync>>>(
    key: &'static str,
    path: &Path,
) -> impl FnOnce(E) -> ClientTlsError {
    let path = path.to_owned();
    move |source| ClientTlsError { table: TABLE, key, path, source: source.into() }
}

/// Of several, the last one, as in etcd.
fn common_name(certificate: &CertificateDer<'_>) -> Option<CertifiedUser> {
    let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
    let name = certificate.subject().iter_common_name().last()?.as_str().ok()?;
    (!name.is_empty()).then(|| CertifiedUser(name.into()))
}

#[cfg(test)]
mod tests;

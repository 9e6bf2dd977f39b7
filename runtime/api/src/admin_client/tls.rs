//! TLS to the admin interface, by the authority that the process trusts.

use std::error::Error;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError, RwLock};

use polyraft::certificates::certificates_in;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// What the address of an interface with TLS begins with.
pub const HTTPS: &str = "https://";

static TRUSTED: RwLock<Option<Arc<ClientConfig>>> = RwLock::new(None);

/// A file has no authority that can be trusted.
#[derive(Debug, thiserror::Error)]
#[error("{} cannot be used as the authority of the nodes", path.display())]
pub struct TrustError {
    path: PathBuf,
    #[source]
    source: Box<dyn Error + Send + Sync>,
}

/// Trusts the authorities in a PEM or DER file, and no others, for all later requests of this process. Blocks for the file.
///
/// # Errors
/// It cannot be read, or has no certificate.
pub fn trust(path: &Path) -> Result<(), TrustError> {
    let settings = settings(path).map_err(|source| TrustError { path: path.into(), source })?;
    *TRUSTED.write().unwrap_or_else(PoisonError::into_inner) = Some(Arc::new(settings));
    Ok(())
}

fn settings(path: &Path) -> Result<ClientConfig, Box<dyn Error + Send + Sync>> {
    let mut roots = RootCertStore::empty();
    for authority in certificates_in(&std::fs::read(path)?)? {
        roots.add(authority.into())?;
    }
    #[expect(deprecated, reason = "`ring` is the transport's provider, which says why")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = ClientConfig::builder_with_provider(provider);
    Ok(builder
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth())
}

/// Connects to `HOST:PORT`, which must show a certificate for that host.
pub(super) async fn connect(address: &str) -> io::Result<TlsStream<TcpStream>> {
    let refusal = |why: &str| io::Error::other(rustls::Error::General(why.to_owned()));
    let trusted = TRUSTED.read().unwrap_or_else(PoisonError::into_inner).clone();
    let trusted = trusted.ok_or_else(|| refusal("no authority is given"))?;
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = ServerName::try_from(host.trim_matches(['[', ']']).to_owned());
    let host = host.map_err(|_| refusal("the host is neither a name nor an address"))?;
    TlsConnector::from(trusted).connect(host, TcpStream::connect(address).await?).await
}

/// Whether TLS has failed, and not the connection below it.
pub(super) fn is_refusal(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|cause| cause.is::<rustls::Error>())
}

//! Clients that talk TLS, with and without certificates.

use std::net::SocketAddr;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use hyper_util::rt::TokioIo;
use polyraft_service::listener::client_tls::{ClientTls, ClientTlsConfig};
use rcgen::{CertificateParams, CertificateRevocationListParams, CertifiedIssuer, DnType, KeyPair};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tempfile::TempDir;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::codegen::Service;
use tonic::codegen::http::Uri;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

use super::api::{Lone, settings_with};
use crate::messages::etcdserverpb::auth_client::AuthClient;
use crate::messages::etcdserverpb::cluster_client::ClusterClient;
use crate::messages::etcdserverpb::kv_client::KvClient;
use crate::messages::etcdserverpb::*;

#[expect(deprecated, reason = "`ring` is the transport's provider, which says why")]
fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// An authority, and the files of a server that trusts it.
struct Files {
    dir: TempDir,
    authority: CertifiedIssuer<'static, KeyPair>,
}

impl Files {
    fn new() -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let authority = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        let files = Self { dir: tempfile::tempdir().unwrap(), authority };
        std::fs::write(files.path("ca.pem"), files.authority.pem()).unwrap();
        files.issue_server();
        files
    }

    fn path(&self, name: &str) -> std::path::PathBuf {
        self.dir.path().join(name)
    }

    fn issue(&self, name: &str, address: &[String]) -> (String, KeyPair) {
        let mut params = CertificateParams::new(address).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        let key = KeyPair::generate().unwrap();
        (params.signed_by(&key, &self.authority).unwrap().pem(), key)
    }

    fn issue_server(&self) {
        let (certificate, key) = self.issue("server", &["127.0.0.1".to_owned()]);
        std::fs::write(self.path("server.pem"), certificate).unwrap();
        std::fs::write(self.path("server.key"), key.serialize_pem()).unwrap();
    }

    fn config(&self) -> ClientTlsConfig {
        ClientTlsConfig {
            cert: self.path("server.pem"),
            key: self.path("server.key"),
            ca: Some(self.path("ca.pem")),
            crl: None,
        }
    }

    /// A client with a certificate of this name, or without any.
    fn client(&self, name: Option<&str>) -> Connector {
        let mut roots = RootCertStore::empty();
        roots.add(self.authority.der().clone()).unwrap();
        let config = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots);
        let mut config = match name {
            None => config.with_no_client_auth(),
            Some(name) => {
                let (certificate, key) = self.issue(name, &[]);
                let chain =
                    polyraft::certificates::certificates_in(certificate.as_bytes()).unwrap();
                let chain = chain.into_iter().map(CertificateDer::from).collect();
                let key = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
                config.with_client_auth_cert(chain, key).unwrap()
            }
        };
        config.alpn_protocols = vec![b"h2".to_vec()];
        Connector(TlsConnector::from(Arc::new(config)))
    }
}

/// Makes the connections of a channel.
#[derive(Clone)]
struct Connector(TlsConnector);

impl Connector {
    async fn connect(self, to: String) -> std::io::Result<TlsStream<TcpStream>> {
        let name = ServerName::try_from("127.0.0.1").unwrap();
        self.0.connect(name, TcpStream::connect(to).await?).await
    }

    async fn channel(self, to: SocketAddr) -> Result<Channel, tonic::transport::Error> {
        let endpoint = Endpoint::from_shared(format!("http://{to}")).unwrap();
        endpoint.connect_with_connector(self).await
    }
}

impl Service<Uri> for Connector {
    type Response = TokioIo<TlsStream<TcpStream>>;
    type Error = std::io::Error;
    type Future = Pin<Box<dyn Future<Output = std::io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, to: Uri) -> Self::Future {
        let to = to.authority().unwrap().to_string();
        let connected = self.clone().connect(to);
        Box::pin(async move { connected.await.map(TokioIo::new) })
    }
}

async fn put(channel: &Channel) -> Result<(), Status> {
    let request = PutRequest { key: "a".into(), value: "1".into(), ..PutRequest::default() };
    KvClient::new(channel.clone()).put(request).await.map(drop)
}

/// Goal: a client with a certificate needs no password. Method: two clients with different names, and one without a
/// certificate, after authentication was enabled.
#[tokio::test]
async fn a_client_is_the_user_that_its_certificate_names() {
    let files = Files::new();
    let node = Lone::start_with(1, Some(files.config())).await;
    let address = node.instance.client_address();
    let root = files.client(Some("root")).channel(address).await.unwrap();
    while put(&root).await.is_err_and(|status| status.code() == Code::Unavailable) {}
    let mut auth = AuthClient::new(root.clone());
    let user = AuthUserAddRequest {
        name: "root".to_owned(),
        options: Some(crate::messages::authpb::UserAddOptions { no_password: true }),
        ..AuthUserAddRequest::default()
    };
    auth.user_add(user).await.unwrap();
    auth.role_add(AuthRoleAddRequest { name: "root".to_owned() }).await.unwrap();
    let grant = AuthUserGrantRoleRequest { user: "root".to_owned(), role: "root".to_owned() };
    auth.user_grant_role(grant).await.unwrap();
    auth.auth_enable(AuthEnableRequest {}).await.unwrap();
    put(&root).await.unwrap();
    let guest = files.client(Some("guest")).channel(address).await.unwrap();
    assert_eq!(put(&guest).await.unwrap_err().code(), Code::PermissionDenied);
    // With TLS 1.3 a client learns of the refusal after its own handshake.
    let refused = files.client(None).channel(address).await;
    assert!(match refused {
        Ok(channel) => put(&channel).await.is_err(),
        Err(_) => true,
    });
    let members = ClusterClient::new(root).member_list(MemberListRequest::default()).await.unwrap();
    let member = members.into_inner().members.swap_remove(0);
    assert_eq!(member.client_ur_ls, [format!("https://{address}")]);
    node.instance.stop().await;
}

/// Goal: a renewed certificate is used, and half of a pair is not. Method: the certificates that clients see.
#[tokio::test]
async fn certificates_are_replaced_while_it_runs() {
    let files = Files::new();
    let node = Lone::start_with(1, Some(files.config())).await;
    let (address, tls) = (node.instance.client_address(), node.instance.client_tls().unwrap());
    let seen = async || {
        let stream = files.client(Some("a")).connect(address.to_string()).await.unwrap();
        stream.get_ref().1.peer_certificates().unwrap()[0].to_vec()
    };
    let first = seen().await;
    let old = std::fs::read(files.path("server.pem")).unwrap();
    files.issue_server();
    let new = std::fs::read(files.path("server.pem")).unwrap();
    std::fs::write(files.path("server.pem"), old).unwrap();
    tls.reload();
    assert_eq!(seen().await, first, "the new key is not that of the old certificate");
    std::fs::write(files.path("server.pem"), new).unwrap();
    tls.reload();
    assert_ne!(seen().await, first);
    node.instance.stop().await;
}

#[test]
fn files_that_cannot_be_used_are_named_with_their_key() {
    let files = Files::new();
    let told = |config: ClientTlsConfig| {
        let error = ClientTls::load(&config).err().unwrap();
        format!("{error}: {}", std::error::Error::source(&error).unwrap())
    };
    let missing = ClientTlsConfig { ca: Some("/nowhere".into()), ..files.config() };
    assert!(told(missing).contains("server.client_tls.ca: /nowhere cannot be used: No such file"));
    let swapped = ClientTlsConfig { key: files.path("server.pem"), ..files.config() };
    assert!(told(swapped).contains("found a certificate where a plain private key must be"));
    let idle = ClientTlsConfig { ca: None, crl: Some(files.path("ca.pem")), ..files.config() };
    assert!(told(idle).contains("it needs server.client_tls.ca"));
    assert!(ClientTls::load(&files.config()).is_ok() && Path::new(&files.path("ca.pem")).exists());
}

/// Goal: a list that revokes nothing here is refused, and one of the clients' authority is not.
#[test]
fn lists_are_those_of_the_authorities() {
    let files = Files::new();
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, "another authority");
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let other = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
    let load = |authority: &CertifiedIssuer<'static, KeyPair>| {
        let list = CertificateRevocationListParams {
            this_update: rcgen::date_time_ymd(2025, 1, 1),
            next_update: rcgen::date_time_ymd(2125, 1, 1),
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: Vec::new(),
            key_identifier_method: rcgen::KeyIdMethod::Sha256,
        };
        let crl = files.path("revoked.pem");
        std::fs::write(&crl, list.signed_by(authority).unwrap().pem().unwrap()).unwrap();
        ClientTls::load(&ClientTlsConfig { crl: Some(crl), ..files.config() }).map(drop)
    };
    load(&files.authority).unwrap();
    let refused = load(&other).unwrap_err();
    let why = std::error::Error::source(&refused).unwrap().to_string();
    assert!(why.contains("none of its lists is of an authority"), "{why}");
}

/// Goal: `--check` reports an expired certificate, but the node starts with it.
#[test]
fn a_certificate_that_has_ended_is_reported() {
    let files = Files::new();
    ClientTls::check(&files.config()).unwrap();
    let mut params = CertificateParams::default();
    params.not_after = rcgen::date_time_ymd(2025, 1, 1);
    let key = KeyPair::generate().unwrap();
    let ended = params.signed_by(&key, &files.authority).unwrap().pem();
    std::fs::write(files.path("server.pem"), ended).unwrap();
    std::fs::write(files.path("server.key"), key.serialize_pem()).unwrap();
    let error = ClientTls::check(&files.config()).unwrap_err();
    let why = std::error::Error::source(&error).unwrap().to_string();
    assert!(why.contains("until Jan  1") && why.contains("2025"), "{why}");
    assert!(ClientTls::load(&files.config()).is_ok());
}

/// The answer to a JSON call; empty if the handshake is refused.
async fn post(mut config: ClientConfig, node: &Lone, call: &str, body: &str) -> String {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    config.alpn_protocols.clear();
    let connector = Connector(TlsConnector::from(Arc::new(config)));
    let head =
        format!("POST /v3/{call} HTTP/1.1\r\nConnection: close\r\nContent-Length: {}", body.len());
    let mut answer = String::new();
    if let Ok(mut stream) = connector.connect(node.instance.client_address().to_string()).await {
        let _ = stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).await;
        let _ = stream.read_to_string(&mut answer).await;
    }
    answer
}

/// Method: the refusal names the keyspace, which does not exist.
#[tokio::test]
async fn a_certificate_decides_the_keyspace_of_a_json_call() {
    let files = Files::new();
    let (client_tls, keyspace_by_user) =
        (Some(files.config()), [("ann".into(), "own".into())].into());
    let settings = settings_with(|it| {
        it.client_tls = client_tls;
        it.keyspace_by_user = keyspace_by_user;
    });
    let node = Lone::start_as(1, settings).await;
    let config = ClientConfig::clone(files.client(Some("ann")).0.config());
    let answer = post(config, &node, "kv/put", r#"{"key":"YQ=="}"#).await;
    assert!(answer.contains(r#"keyspace \"own\" does not exist"#), "{answer}");
}

/// An element of DER.
fn der(tag: u8, content: &[u8]) -> Vec<u8> {
    let len = match (content.len() as u16).to_be_bytes() {
        [0, len @ ..0x80] => vec![len],
        [0, len] => vec![0x81, len],
        [high, low] => vec![0x82, high, low],
    };
    [&[tag][..], &len, content].concat()
}

/// A certificate of version 1 in the name of `files`' authority: one without extensions, less its version, signed anew.
fn version_1(files: &Files, params: CertificateParams, key: &KeyPair, signer: &KeyPair) -> Vec<u8> {
    use rcgen::SigningKey as _;
    const VERSION_3: [u8; 5] = [0xA0, 3, 2, 1, 2];
    const ECDSA_WITH_SHA256: [u8; 12] = [0x30, 10, 6, 8, 0x2A, 0x86, 0x48, 0xCE, 0x3D, 4, 3, 2];
    let newer = params.signed_by(key, &files.authority).unwrap();
    let (_, newer) = x509_parser::parse_x509_certificate(newer.der()).unwrap();
    let signed = newer.tbs_certificate.as_ref();
    let at = signed.windows(VERSION_3.len()).position(|part| part == VERSION_3).unwrap();
    let signed = der(0x30, &signed[at + VERSION_3.len()..]);
    let signature = der(3, &[&[0][..], &signer.sign(&signed).unwrap()].concat());
    der(0x30, &[&signed[..], &ECDSA_WITH_SHA256, &signature].concat())
}

#[tokio::test]
async fn a_certificate_of_version_1_is_checked_as_any_other() {
    use rustls::sign::{CertifiedKey, SingleCertAndKey};
    let (files, key, other) =
        (Files::new(), KeyPair::generate().unwrap(), KeyPair::generate().unwrap());
    let list = CertificateRevocationListParams {
        this_update: rcgen::date_time_ymd(2025, 1, 1),
        next_update: rcgen::date_time_ymd(2125, 1, 1),
        crl_number: 1.into(),
        issuing_distribution_point: None,
        revoked_certs: vec![rcgen::RevokedCertParams {
            serial_number: 13.into(),
            revocation_time: rcgen::date_time_ymd(2025, 1, 1),
            reason_code: None,
            invalidity_date: None,
        }],
        key_identifier_method: rcgen::KeyIdMethod::Sha256,
    };
    std::fs::write(files.path("crl"), list.signed_by(&files.authority).unwrap().der()).unwrap();
    let node = Lone::start_with(
        1,
        Some(ClientTlsConfig { crl: Some(files.path("crl")), ..files.config() }),
    )
    .await;
    let authority = files.authority.key();
    for (what, serial, years, signer, holder, is_served) in [
        ("good", 1, (2025, 2125), authority, &key, true),
        ("revoked", 13, (2025, 2125), authority, &key, false),
        ("ended", 1, (2020, 2021), authority, &key, false),
        ("early", 1, (2124, 2125), authority, &key, false),
        ("forged", 1, (2025, 2125), &other, &key, false),
        ("stolen", 1, (2025, 2125), authority, &other, false),
    ] {
        let mut params = CertificateParams::default();
        params.serial_number = Some(serial.into());
        [params.not_before, params.not_after] =
            [years.0, years.1].map(|it| rcgen::date_time_ymd(it, 1, 1));
        let chain = vec![version_1(&files, params, &key, signer).into()];
        let holder = rustls::crypto::ring::sign::any_supported_type(
            &holder.serialize_der().try_into().unwrap(),
        );
        let shown = Arc::new(SingleCertAndKey::from(CertifiedKey::new(chain, holder.unwrap())));
        for version in rustls::ALL_VERSIONS {
            let mut roots = RootCertStore::empty();
            roots.add(files.authority.der().clone()).unwrap();
            let config = ClientConfig::builder_with_provider(provider());
            let config =
                config.with_protocol_versions(&[version]).unwrap().with_root_certificates(roots);
            let answer =
                post(config.with_client_cert_resolver(shown.clone()), &node, "none", "").await;
            assert_eq!(answer.starts_with("HTTP/1.1 404"), is_served, "{what}, {version:?}");
        }
    }
}

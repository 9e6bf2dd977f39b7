//! The operator's files: secrets, and the settings of `polyraft`, `etcdctl`, librdkafka and Java's clients.

use std::path::Path;

use polyraft::certificates::CA_CERTIFICATE_FILE;

use super::files::{NamedText, shell_word};
use super::host::Host;
use super::node_files::{ADMIN_PORT, ETCD_PORT, KAFKA_PORT};
use super::secrets::{self, ETCD_PASSWORD, KAFKA_PASSWORD, KAFKA_USER, Secrets};

/// All but the authority's certificate. `folder` is where they will be.
pub(super) fn all(folder: &Path, hosts: &[Host], secrets: &Secrets) -> Vec<NamedText> {
    let brokers = Vec::from_iter(hosts.iter().map(|host| host.at(KAFKA_PORT))).join(",");
    let authority = folder.join(CA_CERTIFICATE_FILE).display().to_string();
    let password = secrets.get(KAFKA_PASSWORD);
    let kcat = format!(
        "bootstrap.servers={brokers}\nsecurity.protocol=SASL_SSL\nssl.ca.location={authority}\n\
         ssl.endpoint.identification.algorithm=https\n\
         sasl.mechanism=SCRAM-SHA-512\nsasl.username={KAFKA_USER}\nsasl.password={password}\n"
    );
    let java = format!(
        "bootstrap.servers={brokers}\nsecurity.protocol=SASL_SSL\nssl.truststore.type=PEM\nssl.truststore.location={}\n\
         sasl.mechanism=SCRAM-SHA-512\n\
         sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required username=\"{KAFKA_USER}\" password=\"{password}\";\n",
        in_properties(&authority)
    );
    let settings =
        [("env", environment(folder, hosts)), ("kcat.conf", kcat), ("client.properties", java)];
    let settings = settings.map(|(name, text)| (name.to_owned(), text));
    secrets::names().map(|name| secrets.file(name)).chain(settings).collect()
}

fn environment(folder: &Path, hosts: &[Host]) -> String {
    let path = |name: &str| shell_word(&folder.join(name));
    let endpoints = hosts.iter().map(|host| format!("https://{}", host.at(ETCD_PORT)));
    format!(
        "# For a POSIX shell: . {env}\n\
         export POLYRAFT_ADMIN='https://{admin}'\n\
         export POLYRAFT_ADMIN_CA_FILE={authority}\n\
         # What can read or lose data needs --token-file with tokens/backup or tokens/destroy.\n\
         export POLYRAFT_ADMIN_TOKEN_FILE={token}\n\
         export ETCDCTL_API=3\n\
         export ETCDCTL_ENDPOINTS='{endpoints}'\n\
         export ETCDCTL_CACERT={authority}\n\
         export ETCDCTL_USER=\"root:$(cat {password})\"\n\
         export KCAT_CONFIG={kcat}\n",
        env = path("env"),
        admin = hosts[0].at(ADMIN_PORT),
        authority = path(CA_CERTIFICATE_FILE),
        token = path("tokens/operate"),
        endpoints = Vec::from_iter(endpoints).join(","),
        password = path(ETCD_PASSWORD),
        kcat = path("kcat.conf"),
    )
}

/// Java reads these files as Latin-1.
fn in_properties(text: &str) -> String {
    let escaped = |unit: u16| match u8::try_from(unit) {
        Ok(byte) if byte.is_ascii() => char::from(byte).to_string(),
        _ => format!("\\u{unit:04x}"),
    };
    text.encode_utf16().map(escaped).collect()
}

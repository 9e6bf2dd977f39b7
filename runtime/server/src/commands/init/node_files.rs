//! The files of one node, but for its certificates.

use polyraft_etcd::FirstRoot;
use polyraft_kafka::security::{Credentials, FirstUser};

use super::files::NamedText;
use super::host::Host;
use super::secrets::{ETCD_PASSWORD, KAFKA_PASSWORD, KAFKA_USER, Secrets, TOKENS};
use crate::commands::error::CommandError;

pub(super) const PEER_PORT: u16 = 7400;
pub(super) const ETCD_PORT: u16 = 2379;
pub(super) const ADMIN_PORT: u16 = 2381;
pub(super) const KAFKA_PORT: u16 = 9092;

const BACKUP_ENV: &str = "\
# For polyraft-backup.service.
POLYRAFT_ADMIN=https://localhost:2381
POLYRAFT_ADMIN_CA_FILE=/etc/polyraft/certs/ca.pem
POLYRAFT_ADMIN_TOKEN_FILE=/etc/polyraft/tokens/backup
# To encrypt the backups: a public key of age, or a file of such keys.
#POLYRAFT_ENCRYPT_TO=age1...
";

/// One node of a cluster.
pub(super) struct Member<'a> {
    pub cluster: &'a str,
    /// From 1.
    pub id: usize,
    /// Of all nodes, by id.
    pub hosts: &'a [Host],
    /// Whether the cluster exists before it.
    pub joins: bool,
}

pub(super) fn all(member: &Member<'_>, secrets: &Secrets) -> Result<Vec<NamedText>, CommandError> {
    let credentials = Credentials::derive(secrets.get(KAFKA_PASSWORD));
    let credentials =
        credentials.map_err(|why| CommandError::failed(format!("{KAFKA_PASSWORD}: {why}")))?;
    let user =
        serde_json::to_string(&FirstUser::new(KAFKA_USER, credentials)).expect("it is plain data");
    let mut files = Vec::from(TOKENS.map(|name| secrets.file(name)));
    files.push(("users/kafka-admin.json".into(), user + "\n"));
    files.push((
        "users/etcd-root.hash".into(),
        FirstRoot::hash_of(secrets.get(ETCD_PASSWORD)) + "\n",
    ));
    files.push(("backup.env".into(), BACKUP_ENV.into()));
    files.push(("node.toml".into(), member.runtime_keys() + &member.server_keys()));
    Ok(files)
}

impl Member<'_> {
    pub fn host(&self) -> &Host {
        &self.hosts[self.id - 1]
    }

    fn runtime_keys(&self) -> String {
        let Self { cluster, id, hosts, joins } = *self;
        let listed = (1..).zip(hosts).filter(|(other, _)| !joins || *other == id);
        let nodes: String = listed
            .map(|(id, host)| {
                format!("    {{ id = {id}, address = \"{}\" }},\n", host.at(PEER_PORT))
            })
            .collect();
        let others = hosts.iter().filter(|host| *host != self.host());
        let start = match joins {
            true => format!("join = {:?}", Vec::from_iter(others.map(|host| host.at(PEER_PORT)))),
            false => "groups = [{ id = 1, name = \"default\" }]".to_owned(),
        };
        format!(
            r#"# Node {id} of the cluster {cluster}. This folder is /etc/polyraft on {host}.
node_id = {id}
data_dir = "/var/lib/polyraft"
listen = "{listen}"

[tls]
ca = "/etc/polyraft/certs/ca.pem"
crl = "/etc/polyraft/certs/crl.pem"
{certificate}
[cluster]
name = "{cluster}"
profile = "lan"
explicit_bootstrap = true
nodes = [
{nodes}]
{start}
"#,
            host = self.host(),
            listen = self.host().listen(PEER_PORT),
            certificate = self.certificate_keys(),
        )
    }

    fn server_keys(&self) -> String {
        let (host, certificate) = (self.host(), self.certificate_keys());
        let [etcd, admin, kafka] =
            [ETCD_PORT, ADMIN_PORT, KAFKA_PORT].map(|port| host.listen(port));
        let url =
            |(id, host): (usize, &Host)| format!("{id} = \"https://{}\"\n", host.at(ETCD_PORT));
        let urls: String = (1..).zip(self.hosts).map(url).collect();
        format!(
            r#"
[server]
client_listen = "{etcd}"
admin_listen = "{admin}"
auto_compaction = "1h"
isolate_keyspaces = true
root_hash_file = "/etc/polyraft/users/etcd-root.hash"

[server.client_urls]
{urls}
[server.client_tls]
{certificate}
[server.admin_tls]
{certificate}
[server.admin_access]
read_token_file = "/etc/polyraft/tokens/read"
operate_token_file = "/etc/polyraft/tokens/operate"
destroy_token_file = "/etc/polyraft/tokens/destroy"

[server.admin_roles]
strict = true
backup_token_file = "/etc/polyraft/tokens/backup"

[server.kafka]
listen = "{kafka}"
advertise = "{advertised}"
sasl = true
first_user_file = "/etc/polyraft/users/kafka-admin.json"

[server.kafka.tls]
{certificate}"#,
            advertised = host.at(KAFKA_PORT),
        )
    }

    fn certificate_keys(&self) -> String {
        let id = self.id;
        format!(
            "cert = \"/etc/polyraft/certs/node-{id}.pem\"\nkey = \"/etc/polyraft/certs/node-{id}.key\"\n"
        )
    }
}

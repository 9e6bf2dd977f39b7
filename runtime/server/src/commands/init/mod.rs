//! `polyraft init`: the files of a cluster with TLS and users on every port.
//!
//! ```text
//! DIR/authority   signs certificates; stays with the operator
//! DIR/node-N      becomes /etc/polyraft of one host
//! DIR/operator    tokens, passwords, and the settings of clients
//! ```
//!
//! Promise: nothing is overwritten, and a folder appears whole or not at all. A node's key is only in its own folder, and no node
//! gets a password.
//! Not here: what the files say (`node_files`, `operator_files`).

mod files;
pub(super) mod host;
mod node_files;
mod operator_files;
mod secrets;

use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use clap::Args;
use polyraft::NodeId;
use polyraft::certificates::{AuthorityDir, CA_CERTIFICATE_FILE, CRL_FILE, Validity};
use polyraft_service::process::output::say;

use self::files::{failed, shell_word, write_all};
use self::host::Host;
use self::node_files::Member;
use self::secrets::Secrets;
use super::error::CommandError;

const AUTHORITY: &str = "authority";
const OPERATOR: &str = "operator";
/// In the authority's folder: a line with the host of each node, from node 1 on. No id is used twice.
const HOSTS: &str = "hosts";
/// A single node bootstraps only at the operator's word. So it cannot do so again after its cluster has grown and its disk is lost.
const SERVE_ALONE: &str = "install -d -m 0700 -o polyraft -g polyraft /var/lib/polyraft && touch /var/lib/polyraft/serve-alone";
/// Of a new cluster. Further nodes are added one by one.
const NODES_MAX: usize = 64;

/// Arguments of `polyraft init`.
#[derive(Debug, Args)]
pub struct InitArgs {
    /// The folder to make. Keep it private: it has every secret of the cluster.
    dir: PathBuf,
    /// The name or IP address of each node's machine, as the others and the clients reach it.
    #[arg(required = true, value_name = "HOST", value_parser = Host::parse)]
    hosts: Vec<Host>,
    /// The cluster's name: 1 to 63 of a-z, 0-9 and -. Default: that of the folder.
    #[arg(long, conflicts_with = "add")]
    cluster: Option<String>,
    /// Add one node to the cluster whose folder this is.
    #[arg(long)]
    add: bool,
    /// With --add: the host had a node before, which was removed or never added.
    #[arg(long, requires = "add")]
    reuse_host: bool,
}

pub(super) fn run(
    InitArgs { dir, hosts, cluster, add, reuse_host }: InitArgs,
) -> Result<(), CommandError> {
    let dir = std::path::absolute(&dir).map_err(failed(&dir))?;
    // Clients' settings have this path, and no way to quote it.
    if dir.to_str().is_none_or(|text| text.contains(|c: char| c.is_control() || c == '\\')) {
        return Err(CommandError::failed(format!(
            "{dir:?}: the path must be UTF-8, without a backslash or a control character"
        )));
    }
    let told = match (add, &hosts[..]) {
        (true, [host]) => add_node(&dir, host, reuse_host)?,
        (true, _) => return Err(CommandError::failed("--add takes one host at a time".into())),
        (false, _) => {
            let name = dir.file_name().unwrap_or_default().to_string_lossy().into_owned();
            create(&dir, &cluster.unwrap_or(name), &hosts)?
        }
    };
    say(&told);
    Ok(())
}

fn create(dir: &Path, cluster: &str, hosts: &[Host]) -> Result<String, CommandError> {
    if hosts.len() > NODES_MAX {
        let count = hosts.len();
        return Err(CommandError::failed(format!(
            "{count} hosts: a new cluster has {NODES_MAX} at most"
        )));
    }
    if let Some((_, host)) = hosts.iter().enumerate().find(|(at, host)| hosts[..*at].contains(host))
    {
        return Err(CommandError::failed(format!(
            "host {host} is given twice: each node needs its own"
        )));
    }
    check_reach(hosts)?;
    whole(dir, "; --add adds a node to its cluster", |draft| {
        let authority = AuthorityDir::init(&draft.join(AUTHORITY), cluster, Validity::default())?;
        let secrets = Secrets::new();
        let mut files = operator_files::all(&dir.join(OPERATOR), hosts, &secrets);
        files.push((CA_CERTIFICATE_FILE.into(), authority.authority()?.certificate_pem().into()));
        write_all(&draft.join(OPERATOR), &files, 0o600)?;
        write_all(&draft.join(AUTHORITY), &[(HOSTS.into(), lines(hosts))], 0o644)?;
        for id in 1..=hosts.len() {
            let member = Member { cluster, id, hosts, joins: false };
            write_node(draft, &draft.join(folder_of(id)), &member, &secrets)?;
        }
        Ok(())
    })?;
    let starts: String = (1..).zip(hosts).map(|(id, host)| start_command(dir, id, host)).collect();
    let starts = if let [host] = hosts {
        format!("ssh root@{host} '{SERVE_ALONE}'\n{starts}")
    } else {
        starts
    };
    Ok(format!(
        "cluster {cluster:?} is written to {}. With polyraft installed on each host, go on with:\n\n{starts}{}\npolyraft cluster check --wait 5m",
        dir.display(),
        source_command(dir)
    ))
}

fn add_node(dir: &Path, host: &Host, may_reuse: bool) -> Result<String, CommandError> {
    let list = dir.join(AUTHORITY).join(HOSTS);
    let text = fs::read_to_string(&list).map_err(failed(&list))?;
    let hosts: Result<Vec<_>, _> = text.lines().map(Host::parse).collect();
    let mut hosts =
        hosts.map_err(|rule| CommandError::failed(format!("{}: {rule}", list.display())))?;
    if let Some(at) = hosts.iter().rposition(|it| it == host).filter(|_| !may_reuse) {
        return Err(CommandError::failed(format!(
            "host {host} has node {} already; if that is not in the cluster, --reuse-host makes another",
            at + 1
        )));
    }
    hosts.push(host.clone());
    check_reach(&hosts)?;
    let (id, secrets) = (hosts.len(), Secrets::read(&dir.join(OPERATOR))?);
    let cluster = AuthorityDir::new(&dir.join(AUTHORITY)).authority()?.cluster().to_owned();
    // First, so that an interrupted attempt leaves an unused id and blocks no later one.
    let append = || writeln!(File::options().append(true).open(&list)?, "{host}");
    append().map_err(failed(&list))?;
    let member = Member { cluster: &cluster, id, hosts: &hosts, joins: true };
    whole(&dir.join(folder_of(id)), "", |draft| write_node(dir, draft, &member, &secrets))?;
    Ok(format!(
        "node {id} is written to {}. With polyraft installed on its host, go on with:\n\n{}\npolyraft cluster add {id} {}\n{}",
        dir.join(folder_of(id)).display(),
        source_command(dir),
        host.at(node_files::PEER_PORT),
        start_command(dir, id, host).trim_end()
    ))
}

fn check_reach(hosts: &[Host]) -> Result<(), CommandError> {
    match (hosts.iter().find(|it| it.is_loopback()), hosts.iter().find(|it| !it.is_loopback())) {
        (Some(local), Some(other)) => Err(CommandError::failed(format!(
            "host {other} could not reach host {local}: all hosts must be loopback addresses, or none"
        ))),
        _ => Ok(()),
    }
}

/// Fills a folder beside `dir`, and gives it that name.
fn whole(
    dir: &Path,
    advice: &str,
    fill: impl FnOnce(&Path) -> Result<(), CommandError>,
) -> Result<(), CommandError> {
    let is_free = match fs::read_dir(dir) {
        Ok(mut entries) => entries.next().is_none(),
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    };
    if !is_free {
        return Err(CommandError::failed(format!(
            "{} exists, and nothing is overwritten{advice}",
            dir.display()
        )));
    }
    let parent = dir.parent().unwrap_or(dir);
    fs::create_dir_all(parent).map_err(failed(parent))?;
    let mut builder = tempfile::Builder::new();
    let draft = builder.prefix(".polyraft-init-").permissions(Permissions::from_mode(0o700));
    let draft = draft.tempdir_in(parent).map_err(failed(parent))?;
    fill(draft.path())?;
    fs::rename(draft.path(), dir).map_err(failed(dir))
}

/// The authority in `dir` keeps the certificate, so that it can renew and revoke it.
fn write_node(
    dir: &Path,
    folder: &Path,
    member: &Member<'_>,
    secrets: &Secrets,
) -> Result<(), CommandError> {
    let (authority, id) = (dir.join(AUTHORITY), member.id);
    let names = member.host().certified_names();
    let issued = AuthorityDir::new(&authority)
        .authority()?
        .issue_for_hosts(NodeId::new(id as u64), &names)?;
    write_all(&authority, &[(format!("node-{id}.pem"), issued.chain_pem.clone())], 0o644)?;
    let mut files = node_files::all(member, secrets)?;
    files.push((format!("certs/node-{id}.pem"), issued.chain_pem));
    files.push((format!("certs/node-{id}.key"), issued.key_pem));
    for name in [CA_CERTIFICATE_FILE, CRL_FILE] {
        let path = authority.join(name);
        files.push((format!("certs/{name}"), fs::read_to_string(&path).map_err(failed(&path))?));
    }
    // The node's group must read them, whatever the operator's umask is.
    write_all(folder, &files, 0o640)?;
    let subfolders = ["", "certs", "tokens", "users"].map(|name| folder.join(name));
    let open = |path: &PathBuf| {
        fs::set_permissions(path, Permissions::from_mode(0o750)).map_err(failed(path))
    };
    subfolders.iter().try_for_each(open)
}

fn folder_of(id: usize) -> String {
    format!("node-{id}")
}

fn lines(hosts: &[Host]) -> String {
    hosts.iter().map(|host| format!("{host}\n")).collect()
}

fn start_command(dir: &Path, id: usize, host: &Host) -> String {
    let there = "tar -x -C /etc/polyraft --no-same-owner -k && chgrp -R polyraft /etc/polyraft && systemctl enable --now polyraft";
    format!("tar -c -C {} . | ssh root@{host} '{there}'\n", shell_word(&dir.join(folder_of(id))))
}

fn source_command(dir: &Path) -> String {
    format!(". {}", shell_word(&dir.join(OPERATOR).join("env")))
}

#[cfg(test)]
mod tests;

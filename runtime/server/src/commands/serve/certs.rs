//! `polyraft certs`: a cluster's authority, a certificate per node, and how both are replaced.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use polyraft::NodeId;
use polyraft::certificates::{AuthorityDir, Validity};
use polyraft_service::process::output::say;

use crate::commands::error::CommandError;
use crate::commands::init::host::Host;

/// Arguments of `polyraft certs`.
#[derive(Debug, Args)]
pub struct CertsArgs {
    #[command(subcommand)]
    action: CertsAction,
}

#[derive(Debug, Subcommand)]
enum CertsAction {
    /// Make the cluster's authority. Keep its key off the nodes.
    Init {
        /// The cluster's name: 1 to 63 of a-z, 0-9 and -.
        #[arg(long)]
        cluster: String,
        /// Where to write it.
        #[arg(long)]
        dir: PathBuf,
    },
    /// Issue a node's certificate, signed by the authority in the directory.
    Issue {
        #[command(flatten)]
        of: NodeOf,
    },
    /// Replace a node's certificate and key by new ones; the old ones are kept in backup/.
    Rotate {
        #[command(flatten)]
        of: NodeOf,
        /// The name or IP address by which clients reach the node; may be repeated. Default: those of the old certificate.
        #[arg(long = "host", value_name = "HOST", value_parser = Host::parse)]
        hosts: Vec<Host>,
    },
    /// Replace the authority, first step: make its successor, which issues from now on.
    AddAuthority {
        /// The authority's directory.
        #[arg(long)]
        dir: PathBuf,
    },
    /// Replace the authority, last step: trust the successor alone.
    RetireAuthority {
        /// The authority's directory.
        #[arg(long)]
        dir: PathBuf,
    },
    /// Revoke a certificate: no node that has the new list talks to a peer that presents it.
    Revoke {
        /// The authority's directory.
        #[arg(long)]
        dir: PathBuf,
        #[command(flatten)]
        what: Revoked,
    },
}

/// A node, and where its certificate is.
#[derive(Debug, Args)]
struct NodeOf {
    /// The authority's directory; the certificate is written there too.
    #[arg(long)]
    dir: PathBuf,
    /// The node's id, from 1.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    node: u64,
}

/// Which certificate.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
struct Revoked {
    /// The one that this node has in the directory.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    node: Option<u64>,
    /// The one in this file, for instance an earlier one from backup/.
    #[arg(long, value_name = "FILE")]
    certificate: Option<PathBuf>,
}

pub(crate) fn run(args: CertsArgs) -> Result<(), CommandError> {
    say(&act(args.action)?);
    Ok(())
}

/// Does it, and returns what to say.
fn act(action: CertsAction) -> Result<String, CommandError> {
    Ok(match action {
        CertsAction::Init { cluster, dir } => {
            AuthorityDir::init(&dir, &cluster, Validity::default())?;
            format!("authority of cluster {cluster:?} written to {}", dir.display())
        }
        CertsAction::Issue { of } => {
            let (certificate, key) = AuthorityDir::new(&of.dir).issue(NodeId::new(of.node))?;
            written(&certificate, &key)
        }
        CertsAction::Rotate { of, hosts } => {
            let (authority, node) = (AuthorityDir::new(&of.dir), NodeId::new(of.node));
            let names = BTreeSet::from_iter(hosts.iter().flat_map(Host::certified_names));
            let (certificate, key) = match names.is_empty() {
                true => authority.rotate(node)?,
                false => authority.rotate_for_hosts(node, &Vec::from_iter(names))?,
            };
            let written = written(&certificate, &key);
            format!("{written}\nnext: bring both to node {}; it needs no restart", of.node)
        }
        CertsAction::AddAuthority { dir } => {
            AuthorityDir::new(&dir).add_authority(Validity::default())?;
            format!(
                "{0} trusts the authority and its successor, which issues from now on\n\
                 next: bring ca.pem and crl.pem to every node; once /status of each shows both\n\
                 authorities, rotate every node's certificate; then retire the old one",
                dir.join("ca.pem").display()
            )
        }
        CertsAction::RetireAuthority { dir } => {
            AuthorityDir::new(&dir).retire_authority()?;
            format!(
                "{} trusts the successor alone\n\
                 next: bring ca.pem and crl.pem to every node whose links all show its certificates",
                dir.join("ca.pem").display()
            )
        }
        CertsAction::Revoke { dir, what } => revoke(&AuthorityDir::new(&dir), &dir, what)?,
    })
}

fn revoke(authority: &AuthorityDir, dir: &Path, what: Revoked) -> Result<String, CommandError> {
    let is_new = match (what.node, what.certificate) {
        (Some(node), _) => authority.revoke_node(NodeId::new(node))?,
        (None, Some(path)) => authority.revoke(&path)?,
        (None, None) => unreachable!("clap demands one of the two"),
    };
    let list = dir.join("crl.pem");
    Ok(if is_new {
        format!("revoked in {}\nnext: bring it to every node", list.display())
    } else {
        format!("{} has it already", list.display())
    })
}

fn written(certificate: &Path, key: &Path) -> String {
    format!("certificate {}\nkey         {}", certificate.display(), key.display())
}

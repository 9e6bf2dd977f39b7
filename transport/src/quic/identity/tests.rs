//! Tests of the judgement of a node's files: it finds everything at once, says what to do about it, and
//! never shows what a file holds.

use std::error::Error;

use rcgen::{BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, date_time_ymd};

use self::certificates::{Authority, CLUSTER, Leaf};
use super::*;

#[allow(dead_code, reason = "other tests use the rest")]
#[path = "../../../tests/transport/support/certificates.rs"]
mod certificates;

/// The files of node 1, right until a test changes them.
struct Node {
    authority: Authority,
    chain: String,
    key: String,
    roots: String,
    crls: Option<String>,
}

impl Node {
    fn of(leaf: &Leaf) -> Self {
        let authority = Authority::default();
        let (chain, key) = authority.issue(leaf);
        let roots = authority.root_pem();
        Self { authority, chain, key, roots, crls: None }
    }

    fn changed(change: fn(&mut CertificateParams)) -> Self {
        Self::of(&Leaf { change, ..Leaf::of(1) })
    }

    fn files(&self) -> IdentityFiles<'_> {
        IdentityFiles {
            chain: Some(self.chain.as_bytes()),
            key: Some(self.key.as_bytes()),
            roots: Some(self.roots.as_bytes()),
            crls: self.crls.as_deref().map(str::as_bytes),
        }
    }

    /// Whether it can start, and what is wrong, with causes.
    fn judge(&self) -> (bool, Vec<String>) {
        let (identity, problems) = judge(self.files());
        (identity.is_some(), problems.iter().map(told).collect())
    }

    /// Checks that there is one problem, which contains every one of `parts`.
    fn has_one_problem(&self, starts: bool, parts: &[&str]) {
        let (can_start, problems) = self.judge();
        assert_eq!((can_start, problems.len()), (starts, 1), "{problems:?}");
        for part in parts {
            assert!(problems[0].contains(part), "{part} is not in: {}", problems[0]);
        }
    }
}

fn judge(files: IdentityFiles<'_>) -> (Option<Identity>, Vec<IdentityError>) {
    files.judge(&ClusterName::new(CLUSTER).unwrap(), NodeId::new(1))
}

/// An error with its causes.
fn told(error: &IdentityError) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        text += &format!(": {error}");
        cause = error.source();
    }
    text
}

#[test]
fn right_files_have_no_problem() {
    let mut node = Node::of(&Leaf::of(1));
    assert_eq!(node.judge(), (true, Vec::new()));
    node.crls = Some(node.authority.revoke(&[]));
    assert_eq!(node.judge(), (true, Vec::new()));
}

/// Goal: a certificate that only peers refuse does not keep a node from starting, and the message says by
/// how much a date is missed.
#[test]
fn what_peers_would_refuse_is_told_and_left_to_them() {
    let expired = Node::of(&Leaf { expired: true, ..Leaf::of(1) });
    expired.has_one_problem(true, &["expired", "days ago", "2020-02-01", "clock"]);
    let early = Node::changed(|params| params.not_before = date_time_ymd(3000, 1, 1));
    early.has_one_problem(true, &["not valid before 3000-01-01", "clock"]);
    let one_way = Node::changed(|params| {
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    });
    one_way.has_one_problem(true, &["extendedKeyUsage", "serverAuth", "clientAuth"]);
    let ca = Node::changed(|p| p.is_ca = IsCa::Ca(BasicConstraints::Unconstrained));
    ca.has_one_problem(true, &["CA:TRUE"]);
    let mut node = Node::of(&Leaf::of(1));
    node.crls = Some(node.authority.revoke(&[1]));
    node.has_one_problem(true, &["revoked"]);
    node.crls = None;
    node.roots = Authority::named("another").root_pem();
    node.has_one_problem(true, &["none of the trusted authorities"]);
}

#[test]
fn every_problem_is_found_at_once() {
    let mut node = Node::of(&Leaf {
        expired: true,
        change: |params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::CodeSigning],
        ..Leaf::of(2)
    });
    node.crls = Some(node.authority.revoke(&[2]));
    node.key = node.authority.issue(&Leaf::of(1)).1;
    let (starts, problems) = node.judge();
    assert!(!starts);
    for (problem, part) in problems.iter().zip([
        "polyraft://test/node/2, this node is polyraft://test/node/1",
        "not the key of the first certificate",
        "expired",
        "extendedKeyUsage",
        "revoked",
    ]) {
        assert!(problem.contains(part), "{part} is not in: {problem}");
    }
    assert_eq!(problems.len(), 5, "{problems:?}");
    node.roots.clear();
    node.crls = Some("nothing".to_owned());
    let (starts, problems) = node.judge();
    assert!(!starts);
    assert_eq!(problems.len(), 4, "name, key, authorities and lists: {problems:?}");
}

#[test]
fn a_file_that_says_nothing_about_revocation_is_refused() {
    let mut node = Node::of(&Leaf::of(1));
    let own = node.roots.clone();
    for (crls, why) in [
        ("", "empty"),
        ("none", "no revocation list"),
        (&own, "found a certificate"),
        (&Authority::named("another").revoke(&[1]), "none is of a trusted authority"),
    ] {
        node.crls = Some(crls.to_owned());
        node.has_one_problem(false, &["revocation lists", why]);
    }
}

#[test]
fn a_name_is_demanded_in_its_form() {
    let named = |uris: &[&str]| {
        let uris = uris.iter().map(|uri| uri.to_string()).collect();
        Node::of(&Leaf { uris, ..Leaf::of(1) })
    };
    let form = "polyraft://CLUSTER/node/ID";
    named(&[]).has_one_problem(false, &[form, "subjectAltName"]);
    named(&["polyraft://test/node/1", "https://a"]).has_one_problem(false, &[form]);
    named(&["https://test/node/1"]).has_one_problem(false, &[form]);
}

/// Goal: of a key that TLS cannot use its kind is named. Method: only the algorithm of each is real.
#[test]
fn unsupported_keys_are_named() {
    let p521 = [0x06, 0x05, 0x2b, 0x81, 0x04, 0x00, 0x23];
    let ec = [0x06, 0x07, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01];
    let key = [&[0x30, 23, 2, 1, 0, 0x30, 16][..], &ec, &p521, &[4, 0]].concat();
    let node = Node::of(&Leaf::of(1));
    let (_, problems) = judge(IdentityFiles { key: Some(&key), ..node.files() });
    let problem = told(&problems[0]);
    assert!(problem.contains("P-521") && problem.contains("use ECDSA P-256"), "{problem}");
}

/// Goal: nothing of a key reaches a message, whatever happened to its file. Method: break it in many ways,
/// and look for every piece of its text, and of its bytes as numbers, in what can be printed.
#[test]
fn nothing_of_a_key_is_ever_shown() {
    let node = Node::of(&Leaf::of(1));
    let (key, right) = (&node.key, node.files());
    let body: String = key.lines().filter(|line| !line.starts_with('-')).collect();
    let broken = [
        key.replace('\n', ""),
        key.replace('\n', " "),
        key.replace('\n', "\\n"),
        key.replace("KEY-----\n", "KEY"),
        key.replace("-----END PRIVATE KEY-----", ""),
        key.replace("-----BEGIN PRIVATE KEY-----", ""),
        key.replace("-----BEGIN PRIVATE KEY-----\n", "-----BEGIN "),
        key.replace("PRIVATE KEY", "CERTIFICATE"),
        key.replace("PRIVATE KEY", "EC PRIVATE KEY"),
        key.replace("PRIVATE KEY", "ENCRYPTED PRIVATE KEY"),
        key.replace('M', "!"),
        key[..key.len() / 2].to_owned(),
        key[30..].to_owned(),
        body.clone(),
    ];
    let pieces: Vec<_> = body
        .as_bytes()
        .windows(6)
        .map(|piece| {
            let numbers = format!("{piece:?}");
            (str::from_utf8(piece).unwrap(), numbers.trim_matches(['[', ']']).to_owned())
        })
        .collect();
    for file in &broken {
        let file = Some(file.as_bytes());
        // Also in the place of another file: people mix them up.
        for files in [
            IdentityFiles { key: file, ..right },
            IdentityFiles { chain: file, ..right },
            IdentityFiles { roots: file, ..right },
            IdentityFiles { crls: file, ..right },
        ] {
            let judged = judge(files);
            let shown = format!("{judged:?} {:?}", judged.1.iter().map(told).collect::<Vec<_>>());
            let is_shown =
                |(text, numbers): &(&str, String)| shown.contains(text) || shown.contains(numbers);
            assert!(!pieces.iter().any(is_shown), "{shown}");
        }
    }
}

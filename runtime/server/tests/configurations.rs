//! The configurations in `deploy/` are what this binary reads.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use polyraft::{NodeConfig, Profile};
use polyraft_server::instance::ServerSettings;

fn deploy() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy")
}

/// Loads a file as `polyraft node` does.
fn load(path: &Path) -> (NodeConfig, ServerSettings) {
    let config = NodeConfig::from_toml_file(path);
    let config = config.unwrap_or_else(|errors| panic!("{}: {errors}", path.display()));
    let server = config.server_section();
    let server = server.unwrap_or_else(|errors| panic!("{}: {errors}", path.display()));
    (config, server)
}

/// Goal: there is an example for each profile, and one of three nodes on one machine, each of the profile
/// that it says. Method: every file there is.
#[test]
fn every_profile_has_an_example_that_loads() {
    let files = std::fs::read_dir(deploy().join("examples")).unwrap();
    let files: BTreeMap<String, PathBuf> = files
        .map(|file| file.unwrap().path())
        .map(|path| (path.file_stem().unwrap().to_str().unwrap().to_owned(), path))
        .collect();
    let profiles = BTreeMap::from([
        ("dev", Profile::Dev),
        ("lan", Profile::Lan),
        ("low-latency", Profile::LowLatency),
        ("one-machine", Profile::Dev),
        ("wan", Profile::Wan),
    ]);
    assert_eq!(Vec::from_iter(files.keys()), Vec::from_iter(profiles.keys()));
    for (name, profile) in profiles {
        let (config, server) = load(&files[name]);
        assert_eq!(config.cluster().profile(), profile, "{name}");
        assert!(server.admin_listen.ip().is_loopback(), "{name}: unauthenticated beyond this host");
    }
}

#[test]
fn the_configurations_of_the_example_and_of_compose_load() {
    let (_, example) = load(&deploy().join("node.example.toml"));
    assert!(example.kafka.is_none(), "Kafka's port is off by default");
    let (config, server) = load(&deploy().join("compose/node.toml"));
    assert_eq!(config.cluster().nodes().len(), 3);
    assert!(!server.client_listen.ip().is_loopback(), "other containers are clients");
}

/// Goal: every setting of the example works where it stands. Method: take the `# ` away from each heading and key.
#[test]
fn the_commented_settings_of_the_example_load_where_they_stand() {
    let example = std::fs::read_to_string(deploy().join("node.example.toml")).unwrap();
    let is_key = |text: &str| text.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_');
    let is_setting = |text: &str| {
        text.starts_with('[') || text.split_once(" = ").is_some_and(|(key, _)| is_key(key))
    };
    let settings: Vec<_> = example
        .lines()
        .map(|line| line.strip_prefix("# ").filter(|text| is_setting(text)).unwrap_or(line))
        .collect();
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), settings.join("\n")).unwrap();
    let (config, server) = load(file.path());
    assert_eq!(config.cluster().join(), ["polyraft.example:7400"]);
    assert_eq!(server.operators_keyspace.as_deref(), Some("default"));
    assert_eq!((server.endpoints.len(), server.keyspace_by_user.len()), (1, 1));
    assert!(server.kafka.is_some_and(|kafka| kafka.tls.is_some()));
}

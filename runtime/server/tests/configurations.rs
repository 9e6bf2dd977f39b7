//! The configurations in `deploy/` are what this binary reads, and the reference lists its keys.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use polyraft::{NodeConfig, Profile, config_text};
use polyraft_server::instance::ServerSettings;
use serde_json::{Value, json};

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

fn load_text(text: &str) -> (NodeConfig, ServerSettings) {
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    std::fs::write(file.path(), text).expect("there is space");
    load(file.path())
}

/// The example, with the `# ` taken away from each heading and key.
fn uncommented_example() -> String {
    let example = std::fs::read_to_string(deploy().join("node.example.toml")).expect("it is there");
    let is_key = |text: &str| text.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_');
    let is_setting = |text: &str| {
        text.starts_with('[') || text.split_once(" = ").is_some_and(|(key, _)| is_key(key))
    };
    let settings: Vec<_> = example
        .lines()
        .map(|line| line.strip_prefix("# ").filter(|text| is_setting(text)).unwrap_or(line))
        .collect();
    settings.join("\n")
}

#[test]
fn the_commented_settings_of_the_example_load_where_they_stand() {
    let (config, server) = load_text(&uncommented_example());
    assert_eq!(config.cluster().join(), ["polyraft.example:7400"]);
    assert_eq!(server.operators_keyspace.as_deref(), Some("default"));
    assert_eq!((server.endpoints.len(), server.keyspace_by_user.len()), (1, 1));
    assert!(server.kafka.is_some_and(|kafka| kafka.tls.is_some()));
}

/// The keys of CONFIGURATION.md, each with its cell "default".
fn reference() -> BTreeMap<String, String> {
    let page = std::fs::read_to_string(deploy().join("CONFIGURATION.md")).expect("it is there");
    let tables = page.split("\n\n").filter(|part| part.starts_with("| key | default |"));
    let mut defaults = BTreeMap::new();
    for row in tables.flat_map(|table| table.lines().skip(2)) {
        let cells: Vec<_> = row.split('|').map(str::trim).collect();
        let earlier = defaults.insert(cells[1].trim_matches('`').to_owned(), cells[2].to_owned());
        assert!(earlier.is_none(), "listed twice: {row}");
    }
    defaults
}

/// The keys in `value`, spelt as in the reference. A documented table, such as `client_urls`, is one key.
fn keys_of(path: &str, value: &Value, documented: &BTreeSet<String>) -> Vec<String> {
    match value {
        Value::Object(table) if !table.is_empty() && !documented.contains(path) => {
            let prefix = if path.is_empty() { String::new() } else { format!("{path}.") };
            table
                .iter()
                .flat_map(|(key, value)| keys_of(&format!("{prefix}{key}"), value, documented))
                .collect()
        }
        Value::Array(items) if items.iter().any(Value::is_object) => {
            items.iter().flat_map(|item| keys_of(&format!("{path}[]"), item, documented)).collect()
        }
        _ => vec![path.to_owned()],
    }
}

/// Goal: the reference has every key and no other. Method: compare it with the keys of the example, of what `--check`
/// prints for that, and of `[server]` as JSON, which has unset keys too.
#[test]
fn the_reference_lists_exactly_the_keys_that_exist() {
    let example = uncommented_example();
    let (config, server) = load_text(&example);
    let parse = |text: &str| config_text::read_toml::<Value>(text, "node.toml").unwrap();
    let sources = [parse(&example), parse(&config.to_toml(&server)), json!({ "server": server })];
    let documented: BTreeSet<_> = reference().into_keys().collect();
    let known: BTreeSet<_> =
        sources.iter().flat_map(|source| keys_of("", source, &documented)).collect();

    let missing = Vec::from_iter(known.difference(&documented));
    assert!(missing.is_empty(), "CONFIGURATION.md lacks {missing:?}");
    let unknown = Vec::from_iter(documented.difference(&known));
    assert!(unknown.is_empty(), "unknown, or missing from node.example.toml: {unknown:?}");
}

/// Goal: the reference also has the runtime's optional keys, which `--check` does not print while they are unset.
/// Method: find the names that the parser's source asks for.
#[test]
fn the_reference_lists_the_optional_keys_of_the_runtime() {
    let source = include_str!("../../node/src/config/file.rs");
    let parser = source.split("#[cfg(test)]").next().unwrap();
    let calls = parser.split(".get(\"").skip(1);
    let names: Vec<_> = calls.filter_map(|rest| rest.split('"').next()).collect();
    assert!(names.contains(&"crl"), "the parser has changed its form");
    let reference = reference();
    for name in names {
        let is_listed = reference.keys().any(|key| key.rsplit('.').next() == Some(name));
        assert!(is_listed, "CONFIGURATION.md lacks {name}");
    }
}

/// Goal: the reference's defaults are true. Method: writing one into a minimal file must change nothing.
#[test]
fn the_reference_has_the_true_defaults() {
    const MINIMAL: &str = r#"
        node_id = 1
        data_dir = "data"
        listen = "127.0.0.1:7400"
        tls.ca = "ca.pem"
        tls.cert = "node-1.pem"
        tls.key = "node-1.key"
        cluster.name = "demo"
        cluster.nodes = [{ id = 1, address = "127.0.0.1:7400" }]
        server.kafka.advertise = "127.0.0.1:9092"
    "#;
    let effective = |line: &str| {
        let (config, server) = load_text(&format!("{MINIMAL}{line}\n"));
        config.to_toml(&server)
    };
    let defaults = effective("");
    assert_ne!(effective("labels.weight = 7"), defaults, "a wrong default must show");
    // Defaults in words, such as "required", have no backtick in front.
    for (key, default) in reference().iter().filter(|(_, default)| default.starts_with('`')) {
        let line = format!("{key} = {}", default.trim_matches('`'));
        assert_eq!(effective(&line), defaults, "{line}");
    }
}

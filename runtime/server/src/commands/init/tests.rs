//! What `init` writes, and what it refuses. deploy/procedures/secure_drill.py runs the result.

use std::collections::BTreeMap;

use super::*;

fn hosts(texts: &[&str]) -> Vec<Host> {
    texts.iter().map(|text| Host::parse(text).unwrap()).collect()
}

/// The text of every file below `dir`, by its path from there.
fn files(dir: &Path) -> BTreeMap<String, String> {
    let (mut found, mut folders) = (BTreeMap::new(), vec![dir.to_owned()]);
    while let Some(folder) = folders.pop() {
        for path in fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
            let name = path.strip_prefix(dir).unwrap().to_str().unwrap().to_owned();
            match path.is_dir() {
                true => folders.push(path),
                false => drop(found.insert(name, fs::read_to_string(path).unwrap())),
            }
        }
    }
    found
}

#[test]
fn each_key_is_in_one_folder_and_no_node_has_a_password() {
    let parent = tempfile::tempdir().unwrap();
    let dir = parent.path().join("shop");
    create(&dir, "shop", &hosts(&["A.example.", "fd00::1"])).unwrap();
    let before = files(&dir);
    add_node(&dir, &Host::parse("10.0.0.3").unwrap(), false).unwrap();
    let files = files(&dir);

    let with = |secret: &str| {
        Vec::from_iter(files.keys().filter(|name| files[*name].contains(secret.trim())))
    };
    let keys = [
        "authority/ca.key",
        "node-1/certs/node-1.key",
        "node-2/certs/node-2.key",
        "node-3/certs/node-3.key",
    ];
    assert_eq!(with("PRIVATE KEY"), keys);
    for password in ["operator/passwords/etcd-root", "operator/passwords/kafka-admin"] {
        assert!(with(&files[password]).iter().all(|name| name.starts_with("operator/")));
    }
    assert_eq!(with(&files["operator/tokens/destroy"]).len(), 4);
    let changed = before.keys().filter(|name| before[*name] != files[*name]);
    assert_eq!(Vec::from_iter(changed), ["authority/hosts"]);
    assert!(files["node-3/node.toml"].contains(r#"join = ["a.example:7400", "[fd00::1]:7400"]"#));
    assert_eq!(fs::metadata(&dir).unwrap().permissions().mode() & 0o777, 0o700);
}

#[test]
fn a_refusal_leaves_nothing_behind_and_overwrites_nothing() {
    let parent = tempfile::tempdir().unwrap();
    let dir = parent.path().join("shop");
    assert!(create(&dir, "Not a name", &hosts(&["a"])).is_err());
    assert!(create(&dir, "shop", &hosts(&["a", "A"])).unwrap_err().told().contains("twice"));
    assert!(add_node(&dir, &hosts(&["a"])[0], false).is_err());
    assert!(create(&dir, "shop", &hosts(&["localhost", "b"])).is_err());
    assert_eq!(fs::read_dir(parent.path()).unwrap().count(), 0);

    assert!(create(&dir, "shop", &hosts(&["a"])).unwrap().contains("serve-alone"));
    let before = files(parent.path());
    assert!(create(&dir, "shop", &hosts(&["b"])).unwrap_err().told().contains("--add"));
    assert!(add_node(&dir, &hosts(&["a"])[0], false).unwrap_err().told().contains("has node 1"));
    assert_eq!(files(parent.path()), before);
}

#[test]
fn a_host_and_a_path_stay_text() {
    for text in
        ["", "a:7400", "https://a", "a b", "-oProxyCommand", "a;b", "a\"", "0.0.0.0", "10.0.0", "ü"]
    {
        assert!(Host::parse(text).is_err(), "{text}");
    }
    assert_eq!(shell_word(Path::new("/a b/it's $x")), r"'/a b/it'\''s $x'");
}

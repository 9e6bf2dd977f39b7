//! The metric catalogues agree with the code, with the naming convention and with `grafana/metrics.md`.

use std::collections::BTreeMap;
use std::path::Path;

use metrics::Unit;
use polyraft::metric_catalogue::{METRICS, Metric, MetricKind, PREFIX, render_table};
use polyraft_server::metric_catalogue::all;

/// The kind and name of every family that a source file records, by `counter!("…` and so on.
fn recorded(text: &str, into: &mut BTreeMap<String, MetricKind>) {
    let macros = [
        ("counter!(", MetricKind::Counter),
        ("gauge!(", MetricKind::Gauge),
        ("histogram!(", MetricKind::Histogram),
    ];
    for (start, kind) in macros {
        for rest in text.split(start).skip(1) {
            let Some(rest) = rest.trim_start().strip_prefix('"') else { continue };
            let name = rest.split('"').next().expect("a split has a first part");
            into.insert(name.to_owned(), kind);
        }
    }
}

fn recorded_below(folder: &Path, into: &mut BTreeMap<String, MetricKind>) {
    for entry in folder.read_dir().expect("the folder is there") {
        let path = entry.expect("the folder is readable").path();
        let name = path.file_name().and_then(|name| name.to_str()).expect("a plain name");
        if name == "tests" || name.ends_with("_tests.rs") {
            continue;
        }
        if path.is_dir() {
            recorded_below(&path, into);
        } else if name != "metric_catalogue.rs" {
            let text = std::fs::read_to_string(path).expect("sources are text");
            // What a unit test records is no family of a node.
            recorded(text.split("#[cfg(test)]\nmod tests").next().unwrap_or_default(), into);
        }
    }
}

/// Goal: the catalogues are complete, and the library's has nothing of a service. Method: compare them with the sources.
#[test]
fn the_tables_name_exactly_what_the_code_records() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let library = (&["actors", "runtime/node"][..], METRICS.to_vec());
    let server =
        (&["runtime/service", "runtime/etcd", "runtime/kafka", "runtime/server"][..], all());
    let mut found = BTreeMap::new();
    for (crates, families) in [library, server] {
        for folder in crates {
            recorded_below(&root.join(folder).join("src"), &mut found);
        }
        let table: BTreeMap<_, _> = families.iter().map(|m| (m.name.to_owned(), m.kind)).collect();
        assert_eq!(found, table, "{crates:?}");
        assert!(families.is_sorted_by(|a, b| a.name < b.name), "out of order, or there twice");
    }
}

#[test]
fn names_follow_one_convention() {
    for Metric { name, kind, unit, help, .. } in &all() {
        let rest = name.strip_prefix(PREFIX).unwrap_or_else(|| panic!("{name}: prefix"));
        assert!(rest.bytes().all(|b| b.is_ascii_lowercase() || b == b'_'), "{name}");
        let (base, is_total) = match rest.strip_suffix("_total") {
            Some(base) => (base, true),
            None => (rest, false),
        };
        assert_eq!(is_total, *kind == MetricKind::Counter, "{name}: only counters are totals");
        assert_eq!(base.ends_with("_seconds"), *unit == Unit::Seconds, "{name}");
        assert_eq!(base.ends_with("_bytes"), *unit == Unit::Bytes, "{name}");
        assert!(matches!(unit, Unit::Seconds | Unit::Bytes | Unit::Count), "{name}");
        assert!(help.ends_with('.') && help.len() > 10, "{name}: {help}");
    }
}

/// Goal: the page is the table. Method: render it; `UPDATE_DOCS=1` writes what is compared else.
#[test]
fn the_page_is_rendered_from_the_table() {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../grafana/metrics.md");
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(&page, render_table(&all())).unwrap();
    }
    let written = std::fs::read_to_string(&page).unwrap_or_default();
    assert!(
        written == render_table(&all()),
        "grafana/metrics.md is out of date: run with UPDATE_DOCS=1"
    );
}

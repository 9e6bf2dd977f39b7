//! Goal: what the code style promises is checked, not hoped for.
//!
//! Method: read the repository's own files; every check is a function over files, shown to fail by
//! bad samples below. A finding names the file, the line and the rule.

#[path = "tidy/checks.rs"]
mod checks;
#[path = "tidy/documents.rs"]
mod documents;
#[path = "tidy/rings.rs"]
mod rings;
#[path = "tidy/source.rs"]
mod source;

use std::path::Path;
use std::sync::LazyLock;

use checks::{Finding, Tree};
use source::SourceFile;

/// The repository, read once for all checks.
fn tree() -> &'static [SourceFile] {
    static TREE: LazyLock<Vec<SourceFile>> = LazyLock::new(|| {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        checks::tell_tests_apart(source::repository(&root))
    });
    &TREE
}

/// Fails with every finding.
fn assert_clean(findings: &[Finding]) {
    let lines: Vec<_> = findings.iter().map(ToString::to_string).collect();
    assert!(lines.is_empty(), "{} finding(s):\n{}", lines.len(), lines.join("\n"));
}

#[test]
fn dependencies_point_one_way() {
    assert_clean(&checks::dependencies(tree()));
}

#[test]
fn modules_form_no_ring() {
    for folder in rings::RING_FREE {
        assert!(tree().iter().any(|file| file.path.starts_with(folder)), "{folder} is gone");
    }
    assert_clean(&rings::rings(tree()));
}

#[test]
fn the_core_names_no_clock_no_randomness_and_no_runtime() {
    assert_clean(&checks::core_names(tree()));
}

#[test]
fn sends_past_a_mailbox_are_in_one_place() {
    assert_clean(&checks::unbounded_sends(tree()));
}

#[test]
fn functions_and_files_are_short() {
    let files = tree();
    for tree in Tree::ALL {
        let lengths = checks::function_lengths(files, tree);
        if let Some(p90) = checks::percentile_90(&lengths) {
            println!("{:16} {:5} functions, p90 {p90} lines", tree.folder(), lengths.len());
        }
    }
    assert_clean(&checks::lengths(files));
}

#[test]
fn every_file_is_part_of_a_crate() {
    assert_clean(&checks::dead_files(tree()));
}

#[test]
fn files_are_named_for_what_they_own() {
    assert_clean(&checks::file_names(tree()));
}

#[test]
fn nothing_is_left_to_be_done_later() {
    assert_clean(&checks::leftovers(tree()));
}

#[test]
fn product_code_does_not_unwrap() {
    assert_clean(&checks::unwraps(tree()));
}

#[test]
fn no_file_names_a_place_on_some_machine() {
    assert_clean(&checks::machine_paths(tree()));
}

#[test]
fn files_are_indented_by_spaces() {
    assert_clean(&checks::tabs(tree()));
}

#[test]
fn links_between_documents_lead_somewhere() {
    assert_clean(&documents::links(tree(), &|path| {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path).exists()
    }));
}

#[test]
fn requirement_ids_are_explained_and_used() {
    assert_clean(&documents::unexplained_requirements(tree()));
}

/// Negative controls: a check that finds nothing in a bad sample checks nothing.
mod bad_samples {
    use super::*;

    fn rust(path: &str, text: &str) -> Vec<SourceFile> {
        vec![SourceFile::new(path, text)]
    }

    /// Exactly one finding, at `place`.
    fn assert_one(findings: &[Finding], place: &str) {
        let lines: Vec<_> = findings.iter().map(ToString::to_string).collect();
        assert!(lines.len() == 1 && lines[0].starts_with(place), "{place} expected in {lines:?}");
    }

    #[test]
    fn a_forbidden_edge_is_found_however_it_is_written() {
        for text in [
            "[dependencies]\ntokio.workspace = true",
            "[dependencies]\ntokio = \"1\"",
            "[dependencies]\ntokio-stream = { version = \"0.1\" }",
            "[dependencies]\nt = { package = \"tokio\", version = \"1\" }",
            "[dependencies.tokio]\nversion = \"1\"",
            "[target.'cfg(unix)'.dependencies]\ntokio = \"1\"",
        ] {
            let files = rust("runtime/core/Cargo.toml", text);
            assert_eq!(checks::dependencies(&files).len(), 1, "{text}");
        }
        for (folder, name) in [
            ("actors", "polyraft-storage"),
            ("storage", "actix"),
            ("transport", "heed"),
            ("runtime/node", "tonic"),
            ("runtime/server", "raft"),
            ("runtime/server", "polyraft-core"),
        ] {
            let text = format!("[package]\nname = \"x\"\n[dependencies]\n{name}.workspace = true");
            let files = rust(&format!("{folder}/Cargo.toml"), &text);
            assert_one(&checks::dependencies(&files), &format!("{folder}/Cargo.toml:4"));
        }
    }

    #[test]
    fn allowed_and_development_edges_are_not_found() {
        let text = "[dependencies]\nraft.workspace = true\n[dev-dependencies]\ntokio = \"1\"";
        assert!(checks::dependencies(&rust("runtime/core/Cargo.toml", text)).is_empty());
    }

    /// The rings of a crate in `folder` in which `a` imports `b`, and which has these files too.
    fn rings_with(folder: &str, more: &[(&str, &str)]) -> Vec<String> {
        let root = "mod a; mod b; mod c; mod deprecated; pub use a::{A as Exported};";
        let sources = [("lib.rs", root), ("a.rs", "use crate::b::B;")];
        let sources = sources.iter().chain(more);
        let mut files = rust(&format!("{folder}/Cargo.toml"), "");
        files
            .extend(sources.map(|(at, text)| SourceFile::new(&format!("{folder}/src/{at}"), text)));
        rings::rings(&checks::tell_tests_apart(files)).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn a_ring_is_found_however_it_is_written() {
        for file in [
            ("b.rs", "use crate::a::A;"),
            ("b.rs", "use crate::{c::{C, D}, a::{self, A}};"),
            ("b.rs", "use super::a::*;"),
            ("b.rs", "use crate::Exported;"),
            ("b.rs", "fn f() { crate::c::g::<crate::a::A>(); }"),
            ("b.rs", "mod inner { fn f() {} }\nuse super::a;"),
            ("b/mod.rs", "pub(crate) use super::{a, c};"),
            ("b/inner.rs", "use super::super::a::A;"),
        ] {
            for folder in ["actors", "storage", "transport", "runtime/new"] {
                let found = rings_with(folder, &[file]);
                assert!(
                    found.len() == 1 && found[0].contains("a -> b -> a"),
                    "{file:?}: {found:?}"
                );
            }
        }
    }

    #[test]
    fn a_long_ring_is_named_with_an_import_for_each_edge() {
        let files = [("b.rs", "use crate::c::C;"), ("c.rs", "use crate::{\n    a::A,\n};")];
        let expected = [
            "storage:0: a ring: a -> b -> c -> a",
            "storage/src/a.rs:1: b::B",
            "storage/src/b.rs:1: c::C",
            "storage/src/c.rs:2: a::A",
        ];
        assert_eq!(rings_with("storage", &files), [expected.join("\n    ")]);
    }

    #[test]
    fn rings_between_and_inside_the_listed_folders_are_found() {
        let rings = |folder, last| {
            let files = [
                ("main.rs", "use commands::x::one::Exported;"),
                ("commands/mod.rs", "mod x; mod y; fn run() { x::run(); }"),
                ("commands/x/mod.rs", "mod one; mod two;"),
                ("commands/x/one.rs", "use super::two::Two; use crate::commands::y::Y;"),
                last,
            ];
            rings_with(folder, &files)
        };
        for (path, text, ring) in [
            ("commands/y/mod.rs", "use super::x::one::One;", "commands:0: a ring: x -> y -> x"),
            ("commands/y.rs", "use super::Error;", "self -> x -> y -> self"),
            ("commands/x/two.rs", "use super::one::One;", "x:0: a ring: one -> two -> one"),
            ("commands/x/two.rs", "use crate::Exported;", "one -> two -> one"),
        ] {
            let has_ring = |text| rings("runtime/server", (path, text)).concat().contains(ring);
            assert!(has_ring(text) && !has_ring("use other::x::one;"), "{text}");
            assert_eq!(rings("storage", (path, text)), [""; 0], "{text}");
        }
    }

    #[test]
    fn tests_comments_aliases_and_inner_modules_make_no_ring() {
        for files in [
            &[("b.rs", "/// See [`crate::a`].\nconst B: &str = \"crate::a\";")][..],
            &[("b.rs", "#[cfg(test)]\nmod tests { use crate::a::A; }")],
            &[("b.rs", "#[cfg(test)]\nmod tests;"), ("b/tests.rs", "use crate::a::A;")],
            &[("b.rs", "use crate::deprecated::*;"), ("deprecated.rs", "use crate::a::A;")],
            &[("b.rs", "mod inner { use super::a; }"), ("b/other.rs", "use super::a;")],
            &[("b.rs", "use crate::c::{a, C};\nuse other::a;")],
        ] {
            assert_eq!(rings_with("storage", files), [""; 0], "{files:?}");
        }
    }

    #[test]
    fn clocks_and_random_maps_in_the_core_are_found() {
        for bad in [
            "fn f() { let t = Instant::now(); }",
            "fn f(t: std::time::SystemTime) {}",
            "use tokio::sync::mpsc;",
            "fn f() { rand::random::<u8>(); }",
            "struct S { m: HashMap<u8, u8> }",
            "fn f() { let s = HashSet::new(); }",
        ] {
            assert_one(&checks::core_names(&rust("runtime/core/src/x.rs", bad)), "runtime/core/");
        }
        for good in [
            "//! No tokio here.\nfn f() { panic!(\"quinn\"); }",
            "type Map<V> = HashMap<u8, V, BuildHasherDefault<Fixed>>;",
            "use std::collections::HashMap;",
            "fn operand() { operand::f(); }",
            "#[cfg(test)]\nmod tests { use std::time::SystemTime; }",
        ] {
            let findings = checks::core_names(&rust("runtime/core/src/x.rs", good));
            assert!(findings.is_empty(), "{good}: {findings:?}");
        }
        assert!(checks::core_names(&rust("actors/src/x.rs", "use tokio::sync;")).is_empty());
    }

    #[test]
    fn an_unbounded_send_is_found_outside_its_file() {
        let bad = "fn f(a: Addr<A>) {\n    a.do_send(M);\n}";
        assert_one(&checks::unbounded_sends(&rust("actors/src/x.rs", bad)), "actors/src/x.rs:2");
        assert!(checks::unbounded_sends(&rust("actors/src/runtime/mailbox.rs", bad)).is_empty());
    }

    #[test]
    fn a_long_function_and_a_long_file_are_found() {
        let long = format!("fn f() {{\n{}}}\n", "    g();\n".repeat(70));
        assert_eq!(checks::lengths(&rust("storage/src/x.rs", &long)).len(), 2, "70 and p90");
        let fits = format!("fn f() {{\n{}}}\n", "    g();\n".repeat(28));
        assert!(checks::lengths(&rust("storage/src/x.rs", &fits)).is_empty());
        let tests = format!("#[cfg(test)]\nmod tests {{\n{long}}}\n");
        assert!(checks::lengths(&rust("storage/src/x.rs", &tests)).is_empty());
        let file = "// x\n".repeat(801);
        assert_one(&checks::lengths(&rust("storage/src/x.rs", &file)), "storage/src/x.rs:801");
    }

    #[test]
    fn a_file_that_no_module_declares_is_found() {
        let mut files = vec![
            SourceFile::new("actors/Cargo.toml", "[package]\nname = \"a\""),
            SourceFile::new("actors/src/lib.rs", "mod a;\n#[path = \"odd/name.rs\"]\nmod c;"),
            SourceFile::new("actors/src/a.rs", "mod b;"),
            SourceFile::new("actors/src/a/b.rs", ""),
            SourceFile::new("actors/src/odd/name.rs", ""),
            SourceFile::new("actors/examples/e.rs", ""),
        ];
        assert!(checks::dead_files(&files).is_empty(), "{:?}", checks::dead_files(&files));
        files.push(SourceFile::new("actors/src/forgotten.rs", "// mod forgotten;"));
        assert_one(&checks::dead_files(&files), "actors/src/forgotten.rs");
    }

    #[test]
    fn a_file_under_cfg_test_is_no_product() {
        let files = checks::tell_tests_apart(vec![
            SourceFile::new("actors/Cargo.toml", "[package]\nname = \"a\""),
            SourceFile::new("actors/src/lib.rs", "mod a;\n#[cfg(test)]\nmod a_tests;"),
            SourceFile::new("actors/src/a.rs", "fn f() { g().unwrap(); }"),
            SourceFile::new("actors/src/a_tests.rs", "fn f() { g().unwrap(); }"),
        ]);
        assert_one(&checks::unwraps(&files), "actors/src/a.rs:1");
    }

    #[test]
    fn names_that_own_nothing_are_found() {
        for name in ["utils", "common", "helpers", "group_manager", "test_util"] {
            let files = rust(&format!("actors/src/{name}.rs"), "");
            assert_eq!(checks::file_names(&files).len(), 1, "{name}");
        }
        let folder = rust("actors/src/common/mod.rs", "");
        assert_eq!(checks::file_names(&folder).len(), 1);
        assert!(checks::file_names(&rust("actors/src/commons_pool.rs", "")).is_empty());
    }

    #[test]
    fn leftovers_unwraps_tabs_and_paths_are_found() {
        let later = format!("fn f() {{}} // {}: later", concat!("TO", "DO"));
        assert_one(&checks::leftovers(&rust("actors/src/x.rs", &later)), "actors/src/x.rs:1");
        let unwraps = "fn f() { g().unwrap(); }\n#[cfg(test)]\nmod t { fn f() { g().unwrap(); } }";
        assert_one(&checks::unwraps(&rust("actors/src/x.rs", unwraps)), "actors/src/x.rs:1");
        assert!(checks::unwraps(&rust("tests/tests/x.rs", unwraps)).is_empty());
        assert_one(&checks::tabs(&rust("README.md", "a\n\tb")), "README.md:2");
        let path = format!("see {}me/x/file", concat!("/", "ho"));
        assert_one(&checks::machine_paths(&rust("README.md", &path)), "README.md:1");
        let url = format!("see https://example.com{}me/x", concat!("/", "ho"));
        assert!(checks::machine_paths(&rust("README.md", &url)).is_empty());
    }

    #[test]
    fn a_link_to_nowhere_is_found() {
        let text = "[a](there.md#part) [b](https://x.y/z) [c](#here)\n# Here\n[d](gone.md)\n```\n[e](f)\n```";
        let findings = documents::links(&rust("docs/x.md", text), &|p| p != "docs/gone.md");
        assert_one(&findings, "docs/x.md:3");
        let up = rust("docs/a/x.md", "[a](../y.md) [b](/y.md)");
        assert!(documents::links(&up, &|p| p == "docs/y.md" || p == "y.md").is_empty());
    }

    #[test]
    fn a_link_to_a_section_that_is_gone_is_found() {
        let other = SourceFile::new("y.md", "## What it does, `now`\n```\n# no heading\n```");
        let text = "[a](y.md#what-it-does-now)\n[b](y.md#no-heading)";
        let files = [SourceFile::new("x.md", text), other];
        assert_one(&documents::links(&files, &|_| true), "x.md:2");
    }

    #[test]
    fn a_requirement_that_is_not_explained_or_not_used_is_found() {
        let page = |rows| SourceFile::new("tests/REQUIREMENTS.md", rows);
        let code =
            SourceFile::new("actors/src/x.rs", "// UTF-8, AES-128\n// (ST-2, TK-1-policies)");
        let files = |rows| [page(rows), code.clone()];
        let all = "| id | what |\n| ST-2 | a |\n| TK-1 | as ST-2 |";
        assert!(documents::unexplained_requirements(&files(all)).is_empty());
        let missing = documents::unexplained_requirements(&files("| ST-2 | a |"));
        assert_one(&missing, "actors/src/x.rs:2");
        let unused = format!("{all}\n| ST-3 | b |");
        let unused = documents::unexplained_requirements(&files(&unused));
        assert_one(&unused, "tests/REQUIREMENTS.md:4");
    }
}

//! The check of imports: no top-level modules of a product crate import each other in a ring. Nor do the
//! modules of any folder in or below [`RING_FREE`], among which the folder's own module counts as `self`.
//!
//! An import is a path that begins with `crate::` or `super::`, in a `use` or in code. A name that the
//! crate's root imports counts for the module that it comes from. Tests, comments and `deprecated.rs`
//! are left out.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::checks::Finding;
use super::source::{Lines, SourceFile, words};

/// Folders that have no ring at any depth.
pub const RING_FREE: [&str; 9] = [
    "runtime/etcd/src/background/",
    "runtime/etcd/src/grpc/",
    "runtime/etcd/src/http/",
    "runtime/etcd/src/keyspace/",
    "runtime/etcd/src/limits/",
    "runtime/etcd/src/routing/",
    "runtime/etcd/src/watch/",
    "runtime/etcd/src/wire/",
    "runtime/server/src/commands/",
];

/// For each module, the modules that it imports, each with the place of one import.
type Graph = BTreeMap<String, BTreeMap<String, String>>;

/// Files, each with its module.
type Modules<'a> = Vec<(&'a SourceFile, Vec<&'a str>)>;

/// A word, `::` or another sign, and the byte at which it begins.
type Token<'a> = (usize, &'a str);

/// One path of a `use` or of an expression.
struct Import<'a> {
    at: usize,
    path: Vec<&'a str>,
    /// The name that it gets: its last word, or the one after `as`.
    name: &'a str,
}

/// One finding for each ring. Every module that is in a ring is named at least once.
pub fn rings(files: &[SourceFile]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for folder in files.iter().filter_map(|file| product_crate(&file.path)) {
        let src = format!("{folder}/src/");
        findings.extend(rings_of(&graph(files, &src), folder));
        let paths = files.iter().map(|file| &file.path);
        let paths = paths.filter(|path| RING_FREE.iter().any(|it| path.starts_with(it)));
        let inner = paths.filter_map(|path| Some(path.strip_prefix(&src)?.rsplit_once('/')?.0));
        for inner in inner.collect::<BTreeSet<_>>() {
            let graph = inner_graph(files, &src, &module_of(inner));
            findings.extend(rings_of(&graph, &format!("{src}{inner}")));
        }
    }
    findings
}

fn rings_of(graph: &Graph, folder: &str) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut named = BTreeSet::new();
    for module in graph.keys().map(String::as_str) {
        let Some(ring) = shortest_ring(graph, module) else { continue };
        if named.contains(module) {
            continue;
        }
        let imports = ring.windows(2).map(|edge| format!("\n    {}", graph[edge[0]][edge[1]]));
        let rule = format!("a ring: {}{}", ring.join(" -> "), imports.collect::<String>());
        findings.push(Finding::new(folder, rule));
        named.extend(ring);
    }
    findings
}

/// The crate's folder, if `path` is the manifest of a product crate.
fn product_crate(path: &str) -> Option<&str> {
    let folder = path.strip_suffix("/Cargo.toml")?;
    let is_runtime = folder.strip_prefix("runtime/").is_some_and(|name| !name.contains('/'));
    (is_runtime || ["actors", "storage", "transport"].contains(&folder)).then_some(folder)
}

/// The module of a file, given by its path below `src/`. The root's is empty.
fn module_of(path: &str) -> Vec<&str> {
    match path.trim_end_matches(".rs").trim_end_matches("/mod") {
        "lib" | "main" => Vec::new(),
        module => module.split('/').collect(),
    }
}

/// The roots of the crate in the folder `src`, and its other files.
fn modules<'a>(files: &'a [SourceFile], src: &str) -> (Modules<'a>, Modules<'a>) {
    let files = files.iter().filter(|file| file.is_rust() && file.name() != "deprecated.rs");
    let files = files.filter_map(|file| Some((file, module_of(file.path.strip_prefix(src)?))));
    files.partition(|(_, module)| module.is_empty())
}

/// The imports among the top-level modules in the folder `src`.
fn graph(files: &[SourceFile], src: &str) -> Graph {
    let (roots, files) = modules(files, src);
    let mut owners: BTreeMap<_, _> = files.iter().map(|(_, path)| (path[0], path[0])).collect();
    for import in roots.iter().flat_map(|(root, _)| imports(&root.product, &[])) {
        if let Some(owner) = import.path.first().and_then(|first| owners.get(first)).copied() {
            owners.entry(import.name).or_insert(owner);
        }
    }
    let mut graph = Graph::new();
    for (file, module) in &files {
        let lines = Lines::of(&file.product);
        for Import { at, path, .. } in imports(&file.product, module) {
            let owner = path.first().and_then(|first| owners.get(first));
            let Some(&owner) = owner.filter(|owner| **owner != module[0]) else { continue };
            let place = format!("{}:{}: {}", file.path, lines.line_of(at), path.join("::"));
            graph.entry(module[0].into()).or_default().entry(owner.into()).or_insert(place);
        }
    }
    graph
}

/// The imports among the module `parent` and the modules in it.
fn inner_graph(files: &[SourceFile], src: &str, parent: &[&str]) -> Graph {
    let (roots, mut files) = modules(files, src);
    files.retain(|(_, module)| module.starts_with(parent));
    let exports = roots.iter().flat_map(|(root, _)| imports(&root.product, &[]));
    let exports: BTreeMap<_, _> = exports.map(|import| (import.name, import.path)).collect();
    let children: BTreeSet<_> = files.iter().filter_map(|it| it.1.get(parent.len())).collect();
    let owner = |path: &[&str]| {
        let child = path.get(parent.len()).filter(|name| children.contains(name));
        child.map_or("self", |name| name).to_owned()
    };
    let mut graph = Graph::new();
    for (file, module) in &files {
        let (lines, from) = (Lines::of(&file.product), owner(module));
        let mut found = imports(&file.product, module);
        found.extend(relative_paths(&file.product, module));
        for Import { at, path, .. } in found {
            let path = path.first().and_then(|first| exports.get(first)).unwrap_or(&path);
            if path.starts_with(parent) && owner(path) != from {
                let place = format!("{}:{}: {}", file.path, lines.line_of(at), path.join("::"));
                graph.entry(from.clone()).or_default().entry(owner(path)).or_insert(place);
            }
        }
    }
    graph
}

/// The first word of each path in `code`, as an item of `module`: a module names those in it without a `use`.
fn relative_paths<'a>(code: &'a str, module: &[&'a str]) -> Vec<Import<'a>> {
    let first_word = |tokens: &[Token<'a>]| match *tokens {
        [(_, earlier), (_, before), (at, name), (_, "::")]
            if before != "::" || earlier == "self" =>
        {
            Some(Import { at, path: [module, &[name]].concat(), name })
        }
        _ => None,
    };
    tokens(code).windows(4).filter_map(first_word).collect()
}

/// The modules on the shortest way from `start` back to it, with `start` at both ends.
fn shortest_ring<'a>(graph: &'a Graph, start: &'a str) -> Option<Vec<&'a str>> {
    let mut ways = VecDeque::from([vec![start]]);
    let mut seen = BTreeSet::new();
    while let Some(way) = ways.pop_front() {
        for next in graph.get(*way.last()?).into_iter().flat_map(BTreeMap::keys) {
            let longer = [&way[..], &[next.as_str()]].concat();
            if next == start {
                return Some(longer);
            }
            if seen.insert(next) {
                ways.push_back(longer);
            }
        }
    }
    None
}

fn tokens(code: &str) -> Vec<Token<'_>> {
    let signs = code.match_indices(|c: char| c.is_ascii_punctuation() && c != '_' && c != ':');
    let mut tokens: Vec<_> = words(code).chain(code.match_indices("::")).chain(signs).collect();
    tokens.sort_unstable();
    tokens
}

/// The imports in the blanked `code` of `module`, as paths from the crate's root.
fn imports<'a>(code: &'a str, module: &[&'a str]) -> Vec<Import<'a>> {
    let tokens = tokens(code);
    let mut rest = &tokens[..];
    // For each open brace, the name of the inline module that it opens.
    let mut braces = Vec::new();
    let mut found = Vec::new();
    loop {
        let here = || module.iter().chain(braces.iter().flatten()).copied().collect();
        rest = match rest {
            [] => return found,
            [(_, "use"), tree @ ..] => read_tree(tree, here(), &mut found),
            [(_, "crate" | "super"), (_, "::"), ..] => read_tree(rest, here(), &mut found),
            [(_, "mod"), (_, name), (_, "{"), after @ ..] => {
                braces.push(Some(*name));
                after
            }
            [(_, token), after @ ..] => {
                match *token {
                    "{" => braces.push(None),
                    "}" => drop(braces.pop()),
                    _ => {}
                }
                after
            }
        };
    }
}

/// Reads one path below `path`, or a group of paths. Returns the tokens after it.
fn read_tree<'a, 't>(
    mut rest: &'t [Token<'a>],
    mut path: Vec<&'a str>,
    found: &mut Vec<Import<'a>>,
) -> &'t [Token<'a>] {
    while let [(at, word), after @ ..] = rest {
        match *word {
            "{" => return read_group(after, &path, found),
            "crate" => path.clear(),
            "super" => drop(path.pop()),
            "self" => {}
            word => path.push(word),
        }
        let (name, after) = match after {
            [(_, "::"), after @ ..] => {
                rest = after;
                continue;
            }
            [(_, "as"), (_, name), after @ ..] => (*name, after),
            _ => (*word, after),
        };
        found.push(Import { at: *at, path, name });
        return after;
    }
    rest
}

/// Reads the paths of a group up to its closing brace. Returns the tokens after that.
fn read_group<'a, 't>(
    mut rest: &'t [Token<'a>],
    path: &[&'a str],
    found: &mut Vec<Import<'a>>,
) -> &'t [Token<'a>] {
    loop {
        rest = match rest {
            [] => return rest,
            [(_, "}"), after @ ..] => return after,
            [(_, ","), after @ ..] => after,
            _ => read_tree(rest, path.to_vec(), found),
        };
    }
}

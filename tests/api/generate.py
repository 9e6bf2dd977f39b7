#!/usr/bin/env python3
"""Writes Rust that uses a release's API, and that compiles for as long as that API is kept.

In a checkout of the release:

    RUSTC_BOOTSTRAP=1 RUSTDOCFLAGS='-Z unstable-options --output-format json' cargo doc --workspace --no-deps --lib

The workspace's tests turn on the feature `testing` of `polyraft`.

Then here: tests/api/generate.py CHECKOUT/target/doc tests/api/COMMIT [tests/api/EARLIER_COMMIT...]

Each line of the output stands alone. Of a public crate it names every path, calls every function, reads every field, matches
every enum, and implements every trait. Of an internal crate it names every path. A function with an argument of a crate that
the tests do not depend on is only named. Lines and paths that the earlier releases have are left out.
"""

import json
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

Json = dict[str, Any]

PUBLIC = ["polyraft", "polyraft_api", "polyraft_chaos", "polyraft_server"]
INTERNAL = ["polyraft_core", "polyraft_actors", "polyraft_storage", "polyraft_transport"]
INTERNAL += ["polyraft_service", "polyraft_etcd", "polyraft_kafka", "polyraft_harness"]
# Other types whose public path is known. Those of the standard library follow a rule.
FOREIGN = {"Bytes": "bytes::Bytes", "Status": "tonic::Status", "Value": "serde_json::Value"}
KEPT_TRAITS = {"Clone", "Copy", "Debug", "Default", "Display", "Eq", "Error", "FromStr", "Hash", "Ord", "Send", "Sync"}


class Unknown(Exception):
    """A type that cannot be written down here."""


class Release:
    """The documents of all crates, and a public path for each item."""

    def __init__(self, folder: Path) -> None:
        self.crates: dict[str, Json] = {
            name: json.loads((folder / f"{name}.json").read_text()) for name in PUBLIC + INTERNAL
        }
        self.defined: dict[str, tuple[str, Json]] = {
            self.key(name, int(number)): (name, crate["index"][number])
            for name, crate in self.crates.items()
            for number, summary in crate["paths"].items()
            if summary["crate_id"] == 0 and number in crate["index"]
        }
        self.public: dict[str, str] = {}
        for name in self.crates:
            for path, crate, item in self.exports(name):
                self.public.setdefault(self.key(crate, item["id"]), path)

    def key(self, crate: str, number: int) -> str:
        summary = self.crates[crate]["paths"].get(str(number), {"kind": "", "path": []})
        return f"{summary['kind']} {'::'.join(summary['path'])}"

    def item(self, crate: str, number: int) -> Json:
        item: Json = self.crates[crate]["index"][str(number)]
        return item

    def exports(self, name: str) -> Iterator[tuple[str, str, Json]]:
        """Every public path of a crate, with the crate and the item that it leads to."""
        return self.walk(name, name, self.item(name, self.crates[name]["root"]))

    def walk(self, path: str, crate: str, module: Json) -> Iterator[tuple[str, str, Json]]:
        children = (self.item(crate, number) for number in module["inner"]["module"]["items"])
        for child in children:
            home, name, use = crate, child["name"], child["inner"].get("use")
            if use:
                found = self.defined.get(self.key(crate, use["id"]))
                if not found:
                    continue
                (home, child), name = found, use["name"]
            is_glob = bool(use and use["is_glob"])
            if not is_glob:
                yield f"{path}::{escaped(name)}", home, child
            if "module" in child["inner"]:
                yield from self.walk(path if is_glob else f"{path}::{name}", home, child)


def escaped(name: str) -> str:
    return f"r#{name}" if name in ("type", "match", "move", "ref") else name


class Writer:
    """Writes the uses of one item, which `path` leads to."""

    def __init__(self, release: Release, path: str, crate: str, item: Json) -> None:
        self.release, self.path, self.crate, self.item = release, path, crate, item

    def child(self, number: int) -> Json:
        return self.release.item(self.crate, number)

    def named(self, named: Json) -> str:
        key = self.release.key(self.crate, named["id"])
        parts = key.partition(" ")[2].split("::")
        if key in self.release.public:
            path = self.release.public[key]
        elif parts[0] in ("std", "core", "alloc"):
            modules = parts[1:-1] if "atomic" in parts else parts[1:-1][:1]
            path = "::".join(["std", *modules, parts[-1]])
        elif FOREIGN.get(parts[-1], "").startswith(f"{parts[0]}::"):
            path = FOREIGN[parts[-1]]
        else:
            raise Unknown(key)
        return path + self.arguments(named["args"])

    def arguments(self, arguments: Json | None) -> str:
        if not arguments:
            return ""
        if "parenthesized" in arguments:
            call = arguments["parenthesized"]
            output = f" -> {self.type(call['output'])}" if call["output"] else ""
            return f"({', '.join(map(self.type, call['inputs']))}){output}"
        listed = arguments["angle_bracketed"]
        parts = [self.type(it["type"]) if "type" in it else lifetime(it.get("lifetime")) for it in listed["args"]]
        parts += [f"{it['name']} = {self.type(it['binding']['equality']['type'])}" for it in listed["constraints"]]
        return f"<{', '.join(parts)}>" if parts else ""

    def bounds(self, bounds: list[Json]) -> str:
        def one(bound: Json) -> str:
            if "trait_bound" not in bound:
                return "'static"
            return "?" * (bound["trait_bound"]["modifier"] == "maybe") + self.named(bound["trait_bound"]["trait"])

        return " + ".join(map(one, bounds))

    def type(self, written: Json) -> str:
        ((kind, it),) = written.items()
        if kind == "resolved_path":
            return self.named(it)
        if kind == "primitive" and it != "never":
            return str(it)
        if kind == "generic" and it == "Self":
            return "Own" if "trait" in self.item["inner"] else self.path
        if kind == "borrowed_ref":
            target = self.type(it["type"])
            target = f"({target})" if " + " in target and target.startswith(("dyn", "impl")) else target
            return "&" + "'static " * (it["lifetime"] == "'static") + "mut " * it["is_mutable"] + target
        if kind == "tuple":
            return f"({''.join(self.type(part) + ', ' for part in it)})".replace(", )", ",)")
        if kind == "slice":
            return f"[{self.type(it)}]"
        if kind == "array" and it["len"].isdigit():
            return f"[{self.type(it['type'])}; {it['len']}]"
        if kind == "dyn_trait":
            return "dyn " + " + ".join(self.named(part["trait"]) for part in it["traits"])
        if kind == "impl_trait":
            return "impl " + self.bounds(it)
        raise Unknown(kind)

    def inferred(self, written: Json | None) -> str:
        """A type where the compiler may work it out."""
        try:
            text = self.type(written) if written else "()"
        except Unknown:
            return "_"
        return "_" if "impl " in text else text

    def call(self, path: str, function: Json) -> Iterator[str]:
        signature, is_async = function["sig"], function["header"]["is_async"]
        parameters = [it["kind"] for it in function["generics"]["params"] if "lifetime" not in it["kind"]]
        try:
            if any(not it.get("type", {}).get("is_synthetic") for it in parameters):
                raise Unknown("a type parameter")
            inputs = [f"a{at}: {self.type(it)}" for at, (_, it) in enumerate(signature["inputs"])]
        except Unknown:
            yield from [] if parameters else [f"fn f() {{ let _ = {path}; }}"]
            return
        call = f"{path}({', '.join(f'a{at}' for at in range(len(inputs)))}){'.await' * is_async}"
        # Only an async function may leave out a lifetime in `impl Trait<Item = &T>`.
        is_async = is_async or any(re.search(r"impl .* = \(?&(?!'static)", it) for it in inputs)
        yield f"{'async ' * is_async}fn f({', '.join(inputs)}) {{ let _: {self.inferred(signature['output'])} = {call}; }}"

    def pattern(self, path: str, kind: Json | str, is_open: bool) -> tuple[str, str]:
        """A pattern with all fields, and the statements that check their types."""
        if isinstance(kind, str):
            return f"{path} {{ .. }}" if is_open else path, ""
        listed = kind.get("plain") or kind.get("struct") or {"fields": kind["tuple"]}
        fields = [self.child(number) for number in listed["fields"] if number is not None]
        is_open = is_open or listed.get("has_stripped_fields") or len(fields) < len(listed["fields"])
        bound = [f"{escaped(field['name'])}: v{at}" for at, field in enumerate(fields)] + [".."] * bool(is_open)
        types = [self.inferred(field["inner"]["struct_field"]) for field in fields]
        checks = "".join(f"let _: &{it} = v{at}; " for at, it in enumerate(types))
        return f"{path} {{ {', '.join(bound)} }}", checks

    def shape(self, kind: str, it: Json) -> Iterator[str]:
        if kind == "struct":
            arms = [self.pattern(self.path, it["kind"], is_non_exhaustive(self.item))]
        else:
            variants = [self.child(number) for number in it["variants"]]
            arms = [
                self.pattern(f"{self.path}::{it['name']}", it["inner"]["variant"]["kind"], is_non_exhaustive(it))
                for it in variants
            ]
            arms += [("_", "")] * (is_non_exhaustive(self.item) or it["has_stripped_variants"])
        if arms not in ([], [(f"{self.path} {{ .. }}", "")]):
            yield f"fn f(it: &{self.path}) {{ match it {{ {' '.join(f'{a} => {{ {b}}}' for a, b in arms)} }} }}"

    def members(self, numbers: list[int]) -> Iterator[str]:
        traits = set()
        for block in (self.child(number)["inner"]["impl"] for number in numbers):
            if block["trait"] is None:
                for member in map(self.child, block["items"]):
                    path = f"{self.path}::{escaped(member['name'])}"
                    if "function" in member["inner"]:
                        yield from self.call(path, member["inner"]["function"])
                    else:
                        yield f"fn f() {{ let _: {self.inferred(member['inner']['assoc_const']['type'])} = {path}; }}"
            elif not block["is_negative"] and not block["blanket_impl"]:
                key = self.release.key(self.crate, block["trait"]["id"])
                if key.rpartition("::")[2] in KEPT_TRAITS and key.startswith("trait core::"):
                    traits.add(self.named(block["trait"]))
        if traits:
            yield f"fn f() where {self.path}: {' + '.join(sorted(traits))} {{}}"

    def implementation(self, trait: Json) -> Iterator[str]:
        """Only what a trait requires: a new method without a default is a break."""
        methods = []
        try:
            for member in map(self.child, trait["items"]):
                function = member["inner"].get("function")
                if not function:
                    raise Unknown("an associated type")
                inputs, output = function["sig"]["inputs"], function["sig"]["output"]
                inputs = [f"{'self' if name == 'self' else '_'}: {self.type(it)}" for name, it in inputs]
                head = f"fn {member['name']}({', '.join(inputs)}) -> {self.type(output) if output else '()'}"
                methods.append((function["has_body"], f"{head} {{ loop {{}} }}"))
        except Unknown:
            return
        for chosen in sorted({" ".join(text for has_body, text in methods if has_body <= too) for too in (False, True)}):
            yield f"#[derive(Debug)] struct Own; impl {self.path} for Own {{ {chosen} }}"

    def uses(self) -> Iterator[str]:
        ((kind, it),) = self.item["inner"].items()
        parameters = it.get("generics", {}).get("params", []) if isinstance(it, dict) else []
        if kind == "function":
            yield from self.call(self.path, it)
        elif kind == "constant":
            yield f"fn f() {{ let _: {self.inferred(it['type'])} = {self.path}; }}"
        elif parameters:
            return
        elif kind in ("struct", "enum"):
            yield from self.shape(kind, it)
            yield from self.members(it["impls"])
        elif kind == "trait":
            yield from self.implementation(it)


def lifetime(name: str | None) -> str:
    if name is None:
        raise Unknown("a constant argument")
    return name if name == "'static" else "'_"


def is_non_exhaustive(item: Json) -> bool:
    return "non_exhaustive" in item["attrs"]


def read_known(folders: list[str]) -> set[str]:
    """The lines in these folders, and each path that they import."""
    text = "".join(file.read_text() for folder in folders for file in Path(folder).iterdir())
    imports = re.findall(r"\{ use (\S+)::\{(.*?)\};", text)
    paths = {f"{parent}::{name}" for parent, names in imports for name in names.split(", ")}
    return paths | set(re.findall(r"const _: \(\) = \{ (.*) \};", text))


def lines(release: Release, name: str, known: set[str]) -> Iterator[str]:
    names: dict[str, list[str]] = {}
    for path, crate, item in release.exports(name):
        parent, _, last = path.rpartition("::")
        if path not in known:
            names.setdefault(parent, []).append(last)
        if name in PUBLIC and release.public[release.key(crate, item["id"])] == path:
            yield from (line for line in Writer(release, path, crate, item).uses() if line not in known)
    for parent, children in names.items():
        yield f"use {parent}::{{{', '.join(sorted(set(children)))}}};"


def main() -> None:
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    release, folder = Release(Path(sys.argv[1])), Path(sys.argv[2])
    known = read_known(sys.argv[3:])
    folder.mkdir(exist_ok=True)
    for name in release.crates:
        text = "".join(f"const _: () = {{ {line} }};\n" for line in lines(release, name, known))
        head = "// Written by generate.py. Never edit it: it stands for programs of others.\n"
        if text:
            (folder / f"{name}.txt").write_text(head + text)


if __name__ == "__main__":
    main()

# shellcheck shell=bash
# The environment of .ci/run, and the commands of its steps that do not fit on a line.

export CI=true CARGO_TERM_COLOR=never DEBIAN_FRONTEND=noninteractive PYTHONDONTWRITEBYTECODE=1
CARGO_TARGET_DIR="$(realpath -m "${CARGO_TARGET_DIR:-target}")"
export CARGO_TARGET_DIR
# The programs that the README's test command builds, and those of tests/etcd-client.
export PROGRAMS="$CARGO_TARGET_DIR/debug"
export POLYRAFT="$PROGRAMS/polyraft"
# What outlasts a checkout: linters, packages of conda-forge, and the binaries of releases.
export TOOL_CACHE="${XDG_CACHE_HOME:-$HOME/.cache}/polyraft"
export RELEASES="f8da836 6c851b7 52ba7fb"
export LAST_RELEASE="${RELEASES##* }"
export PATH="$HOME/.cargo/bin:$TOOL_CACHE/go/bin:$PATH"

# files PATTERN...: the files of the working tree, committed or not.
files() {
    git ls-files --cached --others --exclude-standard -- "$@" | xargs -r ls -d 2>/dev/null || true
}

# without_warnings COMMAND...: fails if the compiler warns.
without_warnings() {
    "$@" 2>&1 | awk '{ print; fflush() } /^warning/ { warned = 1 } END { exit warned }'
}

# own_mounts COMMAND...: in a mount namespace. Otherwise the namespace of another step would copy its mounts, and keep
# their file systems alive after they are unmounted.
own_mounts() {
    unshare --mount bash -euo pipefail -c "$(declare -f); \"\$@\"" own_mounts "$@"
}

format() {
    cargo fmt --all --check
    cargo fmt --manifest-path tests/etcd-client/Cargo.toml --check
}

lint_scripts() {
    local bin="$TOOL_CACHE/linters/bin"
    files '*.py' | xargs "$bin/ruff" check --no-cache --config .ci/ruff.toml
    files '*.py' ':!tests' | MYPYPATH=tests/kafka xargs "$bin/mypy" --strict --cache-dir "$CARGO_TARGET_DIR/ci/mypy"
    MYPYPATH=tests/kafka "$bin/mypy" --strict --cache-dir "$CARGO_TARGET_DIR/ci/mypy" tests/disks tests/e2e/series.py \
        tests/costs/check.py tests/kafka/{backup_cost,space,lasting,throttled,rates,console,commits,copier,soak}.py
    git grep --untracked -lE '^#(!.*[/ ](ba)?sh$| shellcheck shell=)' -- ':!*.md' ':!*.rs' ':!*.py' |
        xargs "$bin/shellcheck" --external-sources --source-path=SCRIPTDIR
}

# lint_go all|changed: `go vet` compiles all that a module imports, which takes minutes for Kubernetes.
lint_go() {
    local module
    if files '*.go' | xargs gofmt -d | grep ''; then
        return 1
    fi
    for module in $(files '*/go.mod'); do
        module="$(dirname "$module")"
        if [[ "$1" == all ]] || has_changed_go "$module"; then
            go vet -C "$module" ./...
        fi
    done
}

# has_changed_go FOLDER: whether a Go file of that module is new or changed since the last release.
has_changed_go() {
    local inner paths=("$1/*.go")
    for inner in $(files "$1/*/go.mod"); do
        paths+=(":!$(dirname "$inner")")
    done
    ! git diff --quiet "$LAST_RELEASE" -- "${paths[@]}" || [[ -n "$(git status --porcelain -- "${paths[@]}")" ]]
}

# Clippy and rustdoc also see the fuzzer; the tests have all other features.
clippy() {
    cargo clippy --locked --workspace --all-targets --features polyraft-tests/libfuzzer -- -D warnings
}

rustdoc() {
    RUSTDOCFLAGS="-D warnings" cargo doc --locked --workspace --no-deps --features polyraft-tests/libfuzzer
}

dependencies() {
    local manifest deny="$TOOL_CACHE/linters/bin/cargo-deny"
    # Each lock file is that of its manifest.
    for manifest in Cargo.toml tests/etcd-client/Cargo.toml; do
        cargo fetch --locked --manifest-path "$manifest"
    done
    "$deny" --offline check bans licenses sources
    # The advisory database is a git repository on the open network.
    if timeout 60 "$deny" fetch db; then
        "$deny" --offline check advisories
    else
        echo "!!! Advisories are NOT checked: their database is out of reach. Run 'cargo deny check advisories' elsewhere."
    fi
}

# The README's command. It must have opened the data of every release.
workspace_tests() {
    local release
    cargo test --locked --workspace --no-fail-fast
    for release in $RELEASES; do
        if ! grep -qE "^test old_data::.*$release.* ok$" "$STEP_LOG"; then
            echo "no test has opened the data of $release"
            return 1
        fi
    done
}

# ignored_tests FILTER ARGUMENT...: tests that `cargo test` leaves out. Fails if the filter matches none.
ignored_tests() {
    cargo test --locked --workspace --lib --test processes -- --ignored "$@"
    grep -qE '^test result: ok\. [1-9]' "$STEP_LOG"
}

# The tests that mount file systems.
as_root() {
    if grep -qw btrfs /proc/filesystems; then
        ignored_tests as_root_
    else
        echo "!!! A full btrfs is NOT checked: this kernel has none."
        ignored_tests as_root_ --skip btrfs
    fi
}

# The storage of systems other than Linux. Only a power cut can show a missing sync.
portable_storage() {
    without_warnings cargo test --locked -p polyraft-storage --features portable
    cargo test --locked -p polyraft-storage --features portable --lib -- --ignored power_cut_tests:: | grep '^test result: ok\. [1-9]'
}

upgrades() {
    local release
    for release in $RELEASES; do
        export "OLD_${release^^}=$TOOL_CACHE/releases/$release"
    done
    # The releases are unoptimised. With all five clusters at once, two cores leave them too slow to take writes.
    ignored_tests upgraded --show-output --test-threads 1
}

# A program cannot tell a keyspace from the reference etcd.
like_etcd() {
    export ETCD="$CARGO_TARGET_DIR/ci/etcd"
    tests/go/check.sh etcd "$ETCD"
    ignored_tests a_keyspace_answers_as_etcd_does
}

# clients CARGO-COMMAND...: on tests/etcd-client. Clippy compiles it, so that no second build is needed to lint it.
clients() {
    RUSTC_WORKSPACE_WRAPPER=clippy-driver without_warnings cargo "$@" --locked --manifest-path tests/etcd-client/Cargo.toml
}

# check PROGRAM ARGUMENT...: a program of tests/etcd-client on the binary. tests/README.md has the long runs.
check() {
    "$PROGRAMS/$1" --binary "$POLYRAFT" "${@:2}"
}

disk_faults() {
    rm -rf "$STEP_LOG-nodes"
    tests/disks/matrix.py --binary "$POLYRAFT" --logs "$STEP_LOG-nodes" "$@"
}

alerts() {
    check alerts --only \
        PolyraftScrapeMissing,PolyraftNodeDown,PolyraftLogFull,PolyraftHandshakesRefused,PolyraftApplyLag,PolyraftNodeFenced
}

costs() {
    cargo build --locked --release -p polyraft-costs
    tests/costs/check.py "$CARGO_TARGET_DIR/release/costs"
}

tutorial() {
    TUTORIAL=path e2e tutorial
    TUTORIAL=git e2e tutorial
}

e2e() {
    "tests/e2e/$1.sh" "$POLYRAFT"
}

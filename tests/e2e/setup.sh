# shellcheck shell=bash
# Sourced by every script of this folder. It takes the binary from the first argument, changes to the root of the
# repository, and makes a scratch folder. At exit it stops the script's background jobs and removes that folder.

if (($# != 1)); then
    echo "usage: $0 PATH/TO/polyraft" >&2
    exit 2
fi
POLYRAFT="$(realpath -ms "$1")"
# The folder of the other built programs: the examples, `sim`, and those of tests/etcd-client.
PROGRAMS="$(realpath -ms "${PROGRAMS:-$(dirname "$POLYRAFT")}")"
# Ends a command that hangs.
SLICE_MAX_S="${SLICE_MAX_S:-1200}"
cd "$(dirname "${BASH_SOURCE[0]}")/../.." || exit
scratch="$(mktemp -d)"

clean_up() {
    local pid
    for pid in $(jobs -pr); do
        kill "$pid" 2>/dev/null || true
    done
    wait
    # The exit code stays that of the test.
    rm -rf "$scratch" || true
}
trap clean_up EXIT

# commands FILE HEADING NUMBER: prints that block of commands below the heading, as a reader would copy it. Builds are
# left out, and each sleep becomes a call of `served` or `reloaded`, which the caller defines.
commands() {
    awk -v heading="$2" -v number="$3" '/^##/ { here = ($0 == heading) }
        /^```/ { inside = here && /^```sh/ && ++n == number; next }
        inside' "$1" | sed 's/^cargo run --release --/polyraft/; s/^cargo build --release && //; /^cargo test/d
        s/ --watch$//; s/sleep 5/served/; s/sleep 1$/reloaded/'
}

# with_conda SCRIPT PACKAGE...: runs a check of deploy/ with these packages of conda-forge. Like those checks, it prints
# a line that begins with "!!!" and returns 77 if this machine cannot run it.
with_conda() {
    if ! command -v micromamba >/dev/null; then
        echo "!!! $1 checks NOTHING on this machine. It needs micromamba."
        return 77
    fi
    # A package cache for each script, so that no two share a lock.
    CONDA_PKGS_DIRS="${XDG_CACHE_HOME:-$HOME/.cache}/polyraft/conda-$(basename "$0" .sh)" timeout "$SLICE_MAX_S" micromamba create --quiet --yes \
        --root-prefix "$scratch/root" --prefix "$scratch/programs" --channel conda-forge "${@:2}"
    PATH="$scratch/programs/bin:$PATH" timeout "$((2 * SLICE_MAX_S))" "$1" "$POLYRAFT"
}

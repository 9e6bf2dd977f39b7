#!/usr/bin/env bash
# Goal: the binary, and with it the crate polyraft, compiles for macOS on Apple silicon without a warning. Nothing is
# linked or run.
# Needs: micromamba, python3 with venv, and cc. The first run installs Rust from conda-forge, and Zig from PyPI.
# Usage: tests/e2e/macos.sh
set -euo pipefail

if (($# != 0)); then
    echo "usage: $0" >&2
    exit 2
fi
cd "$(dirname "$0")/../.."

TARGET=aarch64-apple-darwin
# The newest for which conda-forge has the library of this target. It is older than `rust-version`.
RUST=1.96.0
ZIG=0.17.1
ZIGBUILD=0.25.1
tools="$(realpath -m "${XDG_CACHE_HOME:-$HOME/.cache}/polyraft")/macos-$RUST-$ZIG-$ZIGBUILD"

if [[ ! -e "$tools/installed" ]]; then
    rm -rf "$tools"
    # Without its dependencies, which are a second C compiler for this machine.
    CONDA_PKGS_DIRS="$tools/packages" micromamba create --yes --no-deps --root-prefix "$tools/root" \
        --prefix "$tools/rust" --channel conda-forge \
        "rust=$RUST" "rust-std-$(uname -m)-unknown-linux-gnu=$RUST" "rust-std-$TARGET=$RUST"
    python3 -m venv "$tools/python"
    "$tools/python/bin/pip" install --quiet --no-compile "cargo-zigbuild==$ZIGBUILD" "ziglang==$ZIG"
    rm -rf "$tools/packages"
    touch "$tools/installed"
fi

export PATH="$tools/rust/bin:$tools/python/bin:$PATH"
export CARGO_ZIGBUILD_CACHE_DIR="$tools/cache" ZIG_GLOBAL_CACHE_DIR="$tools/cache"
export CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-target}/macos" CARGO_INCREMENTAL=0
export CARGO_PROFILE_DEV_OPT_LEVEL=0 CARGO_PROFILE_DEV_DEBUG=none
export CFLAGS="-O0 -g0 -fno-sanitize=undefined" RUSTFLAGS="--deny warnings"
# mimalloc's C needs a header of Apple's SDK, which Zig lacks. This setting replaces its build script.
cargo-zigbuild check --locked --ignore-rust-version --target "$TARGET" --package polyraft-server --bin polyraft \
    --config "target.$TARGET.mimalloc.rustc-link-lib=[]"
echo "polyraft compiles for $TARGET. Not checked: mimalloc's C, and linking."

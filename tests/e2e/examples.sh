#!/usr/bin/env bash
# Goal: every example ends by itself, with exit code 0.
# Needs: the built examples, in the folder `examples` in PROGRAMS (default: the binary's folder).
# Usage: [PROGRAMS=DIR] tests/e2e/examples.sh PATH/TO/polyraft
set -euo pipefail
# shellcheck source=tests/e2e/setup.sh
source "$(dirname "$0")/setup.sh"

for file in runtime/*/examples/*.rs; do
    [[ -e "$file" ]] || continue
    name="$(basename "$file" .rs)"
    echo "--- example $name"
    (cd "$scratch" && timeout "$SLICE_MAX_S" "$PROGRAMS/examples/$name")
done

#!/usr/bin/env bash
# Goal: the shipped binary has no failpoints, and a node survives a failure at a sample of the steps of persistence
# (a slice of RF-1 and RT-12).
# Needs: `polyraft-failpoints`, and `failpoints` of tests/etcd-client, in PROGRAMS (default: the binary's folder).
# Usage: [PROGRAMS=DIR] [KILL9_SEED=1] tests/e2e/failpoints.sh PATH/TO/polyraft
set -euo pipefail
# shellcheck source=tests/e2e/setup.sh
source "$(dirname "$0")/setup.sh"

names="$scratch/steps" binary="$PROGRAMS/polyraft-failpoints"
FAILPOINT_LIST=1 "$binary" >"$names"
[[ -s "$names" ]]
# The control of the search below: it finds every name in the binary that has them.
[[ "$(grep -aohF -f "$names" "$binary" | sort -u | wc -l)" == "$(wc -l <"$names")" ]]
if grep -aohF -f "$names" "$POLYRAFT"; then
    echo "the shipped binary has failpoints"
    exit 1
fi
timeout "$SLICE_MAX_S" "$PROGRAMS/failpoints" --binary "$binary" --count 16 --within-s 90 \
    --seed "${KILL9_SEED:-1}"

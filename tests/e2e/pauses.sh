#!/usr/bin/env bash
# Goal: a leader that was paused for longer than an election serves no stale read as it wakes (a slice of RD-4).
# Needs: `pauses` of tests/etcd-client in PROGRAMS (default: the binary's folder).
# Usage: [PROGRAMS=DIR] tests/e2e/pauses.sh PATH/TO/polyraft
set -euo pipefail
# shellcheck source=tests/e2e/setup.sh
source "$(dirname "$0")/setup.sh"

pauses=(timeout "$SLICE_MAX_S" "$PROGRAMS/pauses" --binary "$POLYRAFT" --within-s 60)
"${pauses[@]}" --cycles 5
# The negative control: reads that ask no leader must be found stale.
"${pauses[@]}" --cycles 2 --control serializable

#!/usr/bin/env bash
# Goal: a power cut of one disk or of all three loses no acknowledged write (a slice of ST-3).
# Needs: root, loop devices, mkfs.ext4 and eatmydata;
# `power_cut` of tests/etcd-client in PROGRAMS (default: the binary's folder).
# Usage: [PROGRAMS=DIR] tests/e2e/power-cut.sh PATH/TO/polyraft
set -euo pipefail
# shellcheck source=tests/e2e/setup.sh
source "$(dirname "$0")/setup.sh"

# A node that does not sync loses data at random: one of three seeds must show it.
one_of_three() {
    local seed
    for seed in 1 2 3; do
        if "$@" --seed "$seed"; then
            return
        fi
    done
    return 1
}

# In a mount namespace of its own: a container that starts meanwhile would keep a cut file system mounted.
cut=(timeout "$SLICE_MAX_S" unshare --mount "$PROGRAMS/power_cut" --binary "$POLYRAFT")
"${cut[@]}" --cycles 5 --seed 1
"${cut[@]}" --cycles 3 --whole true --seed 1
# The negative control: without syncs the same cut must lose acknowledged writes.
one_of_three "${cut[@]}" --cycles 3 --whole true --verify-every 1 --control eatmydata

#!/usr/bin/env bash
# Goal: the invariants hold on further seeds of whole nodes (a slice of RL-4).
# Needs: `sim` in PROGRAMS (default: the binary's folder). The binary itself is not run.
# Usage: [PROGRAMS=DIR] [SIM_SEED=1000000] tests/e2e/sim.sh PATH/TO/polyraft
set -euo pipefail
# shellcheck source=tests/e2e/setup.sh
source "$(dirname "$0")/setup.sh"

seed="${SIM_SEED:-1000000}"
"$PROGRAMS/sim" --workload faults --seed "$seed" --count 40 --jobs 2
"$PROGRAMS/sim" --workload members --seed "$seed" --count 20 --jobs 2

#!/usr/bin/env bash
# Goal: deploy/KUBERNETES.md's commands for Kubernetes work on a real one.
# Needs: micromamba, and a machine on which deploy/kubernetes/check.sh can run. Otherwise the exit code is 77.
# Usage: tests/e2e/kubernetes.sh PATH/TO/polyraft
set -euo pipefail
# shellcheck source=tests/e2e/setup.sh
source "$(dirname "$0")/setup.sh"

with_conda deploy/kubernetes/check.sh kubernetes-server=1.34 kubernetes-client=1.34 kubernetes-helm=4.2 coredns=1.8

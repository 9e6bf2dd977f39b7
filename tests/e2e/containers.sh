#!/usr/bin/env bash
# Goal: deploy/INSTALL.md's commands for a container and for Compose work, with stand-ins for the base images.
# Needs: micromamba, and a machine on which deploy/container/check.sh can run. Otherwise the exit code is 77.
# Usage: tests/e2e/containers.sh PATH/TO/polyraft
set -euo pipefail
# shellcheck source=tests/e2e/setup.sh
source "$(dirname "$0")/setup.sh"

with_conda deploy/container/check.sh docker-cli=27.5 docker-compose=2.33

#!/usr/bin/env bash
# Goal: Kafka's tools and librdkafka work on three nodes, and grants hold.
# Needs: Python 3.14 with pip, Java 25, Maven, kcat and openssl. It runs what it can without one, and exits with 77.
# Usage: tests/e2e/kafka.sh PATH/TO/polyraft
set -euo pipefail
# shellcheck source=tests/e2e/setup.sh
source "$(dirname "$0")/setup.sh"

TMPDIR="$scratch" timeout "$((2 * SLICE_MAX_S))" tests/kafka/check.py --binary "$POLYRAFT" \
    tools:console,groups,performance confluent kcat:codecs_and_acks secure:grants,listeners transactions:isolation,spread,offsets,fencing,tools

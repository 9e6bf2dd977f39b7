#!/usr/bin/env bash
# Goal: `polyraft certs` issues certificates that OpenSSL accepts, keeps keys private, and overwrites nothing.
# Needs: openssl.
# Usage: tests/e2e/certificates.sh PATH/TO/polyraft
set -euo pipefail
# shellcheck source=tests/e2e/setup.sh
source "$(dirname "$0")/setup.sh"

dir="$scratch/certs"
"$POLYRAFT" certs init --cluster demo --dir "$dir"
"$POLYRAFT" certs issue --dir "$dir" --node 1
openssl verify -CAfile "$dir/ca.pem" "$dir/node-1.pem"
names="$(openssl x509 -in "$dir/node-1.pem" -noout -ext subjectAltName)"
grep -qx ' *URI:polyraft://demo/node/1' <<<"$names"
[[ "$(stat -c %a "$dir/node-1.key")" == 600 && "$(stat -c %a "$dir/ca.key")" == 600 ]]
if "$POLYRAFT" certs issue --dir "$dir" --node 1; then
    echo "an existing certificate was overwritten"
    exit 1
fi

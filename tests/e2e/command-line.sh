#!/usr/bin/env bash
# Goal: shells accept the completions, formatters accept the manual pages, and `status` explains a refused connection.
# Needs: zsh, fish, mandoc and groff.
# Usage: tests/e2e/command-line.sh PATH/TO/polyraft
set -euo pipefail
# shellcheck source=tests/e2e/setup.sh
source "$(dirname "$0")/setup.sh"

dir="$scratch/command-line"
mkdir -p "$dir/man"
for shell in bash zsh fish; do
    "$POLYRAFT" completions "$shell" >"$dir/polyraft.$shell"
    "$shell" -n "$dir/polyraft.$shell"
done
# bash completes a subcommand: the function is loaded and asked.
out="$(bash -c 'source "$1"; COMP_WORDS=(polyraft gro); COMP_CWORD=1; _polyraft polyraft gro polyraft
    echo "${COMPREPLY[*]}"' _ "$dir/polyraft.bash")"
[[ "$out" == groups ]]
"$POLYRAFT" man --dir "$dir/man"
"$POLYRAFT" man | cmp - "$dir/man/polyraft.1"
for page in "$dir"/man/*.1; do
    mandoc -T lint -W error "$page"
    groff -k -K utf8 -man -Tutf8 -ww "$page" >/dev/null 2>"$dir/groff.err"
    [[ ! -s "$dir/groff.err" ]]
done
# Nobody listens: the error says what to do.
if out="$("$POLYRAFT" status --admin 127.0.0.1:1 2>&1)"; then
    echo "a node that does not run has a status"
    exit 1
fi
grep -q 'does the node run' <<<"$out"

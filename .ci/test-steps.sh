#!/usr/bin/env bash
# Goal: steps.sh never reports a step as passed that has not passed on these files. Method: toy steps in a scratch repository.
set -euo pipefail

STEPS="$(realpath "$(dirname "$0")/steps.sh")"
scratch="$(mktemp -d)"
trap 'rm -rf "$scratch"' EXIT
export STEPS CARGO_TARGET_DIR="$scratch/target" RAN="$scratch/ran" AGAIN=0
git init --quiet "$scratch/tree"
cd "$scratch/tree"
cat >run <<'END'
set -euo pipefail
source "$STEPS"
need() { ${NEED:-true}; }
toy() { echo "$1" >>"$RAN"; "${@:2}"; echo "a failure must end the step before this line"; }
step one   qdf 4 ''     toy one true
step two   df  4 'tool' toy two bash -c "${TWO:-true}"
step three f   4 ''     toy three true
run_steps "$@"
END

# expect CODE STEPS ARGUMENT...: a run has this exit code, and starts exactly these steps.
expect() {
    local code=0
    : >"$RAN"
    bash run "${@:3}" >"$scratch/output" 2>&1 || code="$?"
    if [[ "$code: $(xargs <"$RAN")" != "$1: $2" ]]; then
        cat "$scratch/output"
        echo "line ${BASH_LINENO[0]}: expected '$1: $2', got '$code: $(xargs <"$RAN")'"
        exit 1
    fi
}

expect 2 '' four
expect 0 'one' quick
NEED=false expect 1 ''
TWO='exit 77' expect 1 'two'
TWO='sleep 60' STEP_MAX_S=3 expect 1 'two'
expect 0 'two three' full
expect 0 '' full
# A named step runs again, and its failure undoes the earlier pass.
TWO=false expect 1 'two' two
expect 0 'two'
AGAIN=1 expect 0 'one two'
touch new-file
TWO='touch edited-meanwhile' expect 0 'one two'
rm edited-meanwhile
expect 0 'two'

# An interrupted run ends its steps, and the next one goes on with them.
touch another-file
mkfifo "$scratch/pipe"
TWO="exec >'$scratch/pipe'; sleep 600" bash run full >/dev/null &
exec 3<"$scratch/pipe"
kill "$!"
timeout 60 cat <&3
wait "$!" || true
expect 0 'two three' full

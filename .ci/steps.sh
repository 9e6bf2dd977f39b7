# shellcheck shell=bash
# Sourced by .ci/run, which sets STEPS_MAX and SLICES_UNTIL_S: runs steps side by side, and records their results.

scratch="$(mktemp -d)"
trap 'rm -rf "$scratch"' EXIT
# One line per step; and the names of those that failed, or were left out.
touch "$scratch/results" "$scratch/failed" "$scratch/left-out"
# What this machine cannot check.
touch "$scratch/unchecked"

# step NAME COMMAND...: runs the command in a subshell of its own, prints what it took, and goes on.
# The last lines of a failed step are printed again at the very end.
step() {
    printf '\n=== %s: %s\n' "$1" "${*:2}"
    run_step "$@" > >(tee "$scratch/step-$1") 2>&1
    grep "^$1 " "$scratch/results"
}

# The same beside other steps: what it prints comes when it has ended.
step_aside() {
    run_step "$@" >"$scratch/step-$1" 2>&1
    flock "$scratch/results" cat <(printf '\n=== %s: %s\n' "$1" "${*:2}") "$scratch/step-$1" \
        <(grep "^$1 " "$scratch/results")
}

run_step() {
    local name="$1" began="$SECONDS" result=ok code
    shift
    # `set -e` means nothing inside a condition, so the command is not run in one.
    set +e
    (
        set -e
        "$@"
    )
    code="$?"
    set -e
    if ((code != 0)); then
        result="FAILED ($code)"
        echo "$name" >>"$scratch/failed"
    fi
    printf '%-22s %5d s  %s\n' "$name" "$((SECONDS - began))" "$result" >>"$scratch/results"
}

# is_over NAME: whether that step has ended, or was left out.
is_over() {
    grep -qE "^$1( |\$)" "$scratch/results" "$scratch/left-out"
}

# in_time NAME COMMAND...: a step beside others, which is left out when it is late.
in_time() {
    if ((SECONDS < SLICES_UNTIL_S)); then
        step_aside "$@"
    else
        echo "$1" >>"$scratch/left-out"
    fi
}

# slice NAME COMMAND...: the same in the background, as soon as fewer than STEPS_MAX steps run.
slice() {
    until (($(jobs -pr | wc -l) + $(is_over workspace-tests; echo "$?") < STEPS_MAX)); do
        sleep 1
    done
    in_time "$@" &
}

# Prints the results, and fails if a step failed.
summary() {
    printf '\n=== summary\n'
    cat "$scratch/results"
    printf 'total %d s\n' "$SECONDS"
    cat "$scratch/unchecked"
    if [[ -s "$scratch/left-out" ]]; then
        printf 'left out, since %s s had passed: %s\n' "$SLICES_UNTIL_S" "$(xargs <"$scratch/left-out")"
    fi

    # The test runners' summaries, and behind them the last lines of every failed step: they are seen even where only
    # the end of this output is kept.
    printf '\n=== tests\n'
    cat "$scratch/clients" "$scratch/workspace-tests" 2>/dev/null |
        grep -E '^(     Running|   Doc-tests|test result:|test .* FAILED$|error: test failed)' |
        awk '/^ / { sub(/ \([^)]*\)$/, ""); suite = $0; next } /ok\. 0 passed; 0 failed; 0 ignored/ { next }
            suite { print suite; suite = "" } { print }' || true
    while read -r name; do
        printf '\n=== %s failed; it ended with\n' "$name"
        tail -n 25 "$scratch/step-$name" | cut -c -300
    done <"$scratch/failed"
    [[ ! -s "$scratch/failed" ]]
}

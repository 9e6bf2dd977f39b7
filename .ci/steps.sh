# shellcheck shell=bash
# Selects steps, runs them side by side, and remembers on which files they have passed.
# The caller sets CARGO_TARGET_DIR, defines `need`, declares each `step`, and calls `run_steps`.

readonly STATE="$CARGO_TARGET_DIR/ci"
readonly SLOTS_MAX=4
# Ends a step or a build that hangs.
readonly STEP_MAX_S="${STEP_MAX_S:-3600}"

declared=() selected=() failed=()
declare -A modes_of slots_of needs_of command_of began_at result_of
# The names of the running jobs, by process id.
declare -A running=()
slots_used=0

step() {
    declared+=("$1")
    modes_of[$1]="$2" slots_of[$1]="$3" needs_of[$1]="$4"
    command_of[$1]="$(printf '%q ' "${@:5}")"
}

# The hash of all files that git does not ignore, committed or not.
tree_hash() {
    GIT_INDEX_FILE="$STATE/index" git add --all
    GIT_INDEX_FILE="$STATE/index" git write-tree
}

select_steps() {
    local name mode="${*:-default}"
    case "$mode" in
    quick | default | full)
        for name in "${declared[@]}"; do
            [[ "${modes_of[$name]}" != *"${mode:0:1}"* ]] || selected+=("$name")
        done
        ;;
    list)
        for name in "${declared[@]}"; do
            printf '%-18s%s\n' "$name" "$(sed 's/f/ full/; s/d/ default/; s/q/ quick/' <<<"${modes_of[$name]}")"
        done
        exit
        ;;
    *)
        for name; do
            if [[ -z "$name" || -z "${modes_of[$name]:-}" ]]; then
                echo "'$name' is not a step. Usage: .ci/run [quick | full | list | STEP...]" >&2
                exit 2
            fi
            [[ " ${selected[*]} " == *" $name "* ]] || selected+=("$name")
        done
        AGAIN=1
        ;;
    esac
}

# start NAME SLOTS COMMAND: in a session of its own, so that all of its processes can be ended.
start() {
    local log="$STATE/logs/$1"
    while ((slots_used + $2 > SLOTS_MAX)); do
        reap
    done
    printf '%5d s  %-18s started\n' "$SECONDS" "$1"
    # A background job ignores SIGINT, which some tests send.
    # shellcheck disable=SC2094 # A step may read its own log.
    STEP_LOG="$log" setsid env --default-signal timeout --kill-after=30 "$STEP_MAX_S" \
        bash -euo pipefail -c "source \"\$0\"; $3" "$STATE/functions" >"$log" 2>&1 </dev/null 9>&- &
    running[$!]="$1" began_at[$1]="$SECONDS" slots_of[$1]="$2"
    slots_used=$((slots_used + $2))
}

# Records the jobs that have ended, after a short wait.
reap() {
    local pid name code
    sleep 0.2 9>&-
    for pid in "${!running[@]}"; do
        if kill -0 "$pid" 2>/dev/null; then
            continue
        fi
        name="${running[$pid]}" code=0
        wait "$pid" || code="$?"
        pkill --signal KILL --session "$pid" || true
        unset "running[$pid]"
        slots_used=$((slots_used - slots_of[$name]))
        case "$code" in
        0) record "$name" "ok" ;;
        77) record "$name" "FAILED: cannot run here" ;;
        124) record "$name" "FAILED: timed out" ;;
        *) record "$name" "FAILED: exit code $code" ;;
        esac
    done
}

# record NAME RESULT
record() {
    result_of[$1]="$2 ($((SECONDS - ${began_at[$1]:-$SECONDS})) s)"
    printf '%5d s  %-18s %s\n' "$SECONDS" "$1" "${result_of[$1]}"
    if [[ "$2" != ok ]]; then
        failed+=("$1")
    elif [[ "$(tree_hash)" == "$tree" ]]; then
        # After an edit during the run, it is unknown which files the step has seen.
        echo "$tree" >"$STATE/passed/$1"
    fi
}

# Meets the needs of a step, one after the other, and starts it.
start_step() {
    local need
    rm -f "$STATE/passed/$1"
    : >"$STATE/logs/$1"
    for need in ${needs_of[$1]}; do
        [[ -n "${result_of[need-$need]:-}" ]] || start "need-$need" 1 "need $need"
        until [[ -n "${result_of[need-$need]:-}" ]]; do
            reap
        done
        if [[ "${result_of[need-$need]}" != ok* ]]; then
            record "$1" "FAILED: needs $need"
            return
        fi
    done
    start "$1" "${slots_of[$1]}" "${command_of[$1]}"
}

stop_jobs() {
    local pid
    for pid in "${!running[@]}"; do
        pkill --session "$pid" || true
    done
    wait
}

# The failures come last, so that they are seen where only the end of the output is kept.
summary() {
    local name passed=0
    printf '\n=== summary, after %d s\n' "$SECONDS"
    for name in "${selected[@]}"; do
        printf '%-18s %s\n' "$name" "${result_of[$name]}"
        grep -aE '^(!!!|test result: ok\. [1-9]|test result: FAILED|test .* FAILED$)' "$STATE/logs/$name" || true
        [[ "${result_of[$name]}" != ok* ]] || passed=$((passed + 1))
    done
    for name in "${failed[@]}"; do
        if [[ -s "$STATE/logs/$name" ]]; then
            printf '\n=== %s failed: %s\n' "$name" "$STATE/logs/$name"
            { grep -a -m 10 -A 2 'panicked at' "$STATE/logs/$name" || true; tail -n 25 "$STATE/logs/$name"; } | cut -c -300
        fi
    done
    printf '\nsteps: %d passed, %d failed\n' "$passed" "$((${#selected[@]} - passed))"
    ((passed == ${#selected[@]}))
}

run_steps() {
    local name
    select_steps "$@"
    command -v pkill >/dev/null || need procps
    mkdir -p "$STATE/logs" "$STATE/passed"
    exec 9>"$STATE/lock"
    if ! flock --nonblock 9; then
        echo "another run uses $STATE" >&2
        exit 2
    fi
    trap stop_jobs EXIT
    declare -f >"$STATE/functions"
    # The index may be that of another checkout, or locked by a run that was killed.
    rm -f "$STATE/index" "$STATE/index.lock"
    tree="$(tree_hash)"
    for name in "${selected[@]}"; do
        if [[ "${AGAIN:-0}" == 0 ]] && grep -qsx "$tree" "$STATE/passed/$name"; then
            result_of[$name]="ok in an earlier run"
        else
            start_step "$name"
        fi
    done
    while ((${#running[@]} > 0)); do
        reap
    done
    summary
}

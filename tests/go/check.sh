#!/bin/bash
# Checks polyraft with etcd's Go client, bbolt and Kubernetes' storage tests. README.md says what each check shows.
#
#     tests/go/check.sh etcd OUT                              builds the reference etcd
#     tests/go/check.sh clients BINARY [go test flags]        streams, snapshots, fields and flags
#     tests/go/check.sh kubernetes BINARY [go test flags]     Kubernetes' storage tests
#
# The flag -etcd runs a check against the reference instead of BINARY. Exits 77 without Go, and 2 on wrong usage.
set -eu -o pipefail

usage() {
    echo "usage: $0 etcd OUT | clients BINARY [go test flags] | kubernetes BINARY [go test flags]" >&2
    exit 2
}

# build_etcd OUT
build_etcd() {
    local -r out=$1
    go build -o "$out" go.etcd.io/etcd/server/v3
}

# run_tests PACKAGE BINARY [FLAG...]: the clusters keep their files in $scratch.
run_tests() {
    local -r package=$1 binary=$2
    shift 2
    # The check of flags reads the reference's help.
    if [[ $package == clients || " $* " == *-etcd[\ =]* ]]; then
        build_etcd "$scratch/etcd"
    fi
    TMPDIR=$scratch go test "./$package" -v -count=1 -timeout=30m -polyraft "$binary" -reference "$scratch/etcd" "$@"
}

# Reads the output of `go test -v`. Keeps the messages of tests that did not pass, and counts those below TestStorage.
summarize() {
    awk '
        $1 == "===" {
            current = $3
            if ($2 == "RUN") names[++started] = current
            next
        }
        $1 == "---" { result[$3] = $2; next }
        /^ / && started { messages[current] = messages[current] $0 "\n"; next }
        { print; fflush() }
        function total(level) {
            printf "%s: %d passed, %d failed, %d skipped\n", level,
                count[level, "PASS:"], count[level, "FAIL:"], count[level, "SKIP:"]
        }
        END {
            for (at = 1; at <= started; at++) {
                name = names[at]
                # A panic or a timeout leaves a test without a result.
                outcome = name in result ? result[name] : "FAIL:"
                if (outcome != "PASS:") printf "%s %s\n%s", outcome, name, messages[name]
                depth = split(name, parts, "/")
                if (depth > 1) count[depth == 2 ? "tests" : "subtests", outcome]++
            }
            total("tests")
            total("subtests")
        }'
}

(($# >= 2)) || usage
declare -r check=$1
case $check in
etcd) what="The reference etcd is NOT built" ;;
clients) what="Streams, snapshots, fields and flags are NOT checked with etcd's Go client" ;;
kubernetes) what="Kubernetes' storage tests are NOT run" ;;
*) usage ;;
esac
if ! command -v go > /dev/null; then
    echo "!!! $what: the check '$check' needs Go on the PATH."
    exit 77
fi
path=$(realpath -m -- "$2")
shift 2
cd "$(dirname "${BASH_SOURCE[0]}")"

if [[ $check == etcd ]]; then
    (($# == 0)) || usage
    build_etcd "$path"
    exit
fi
if [[ ! -f $path || ! -x $path ]]; then
    echo "$path is not an executable file" >&2
    exit 2
fi
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
if [[ $check == clients ]]; then
    run_tests clients "$path" "$@"
else
    run_tests kubernetes "$path" "$@" | summarize
fi

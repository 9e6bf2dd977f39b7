#!/usr/bin/env bash
# Where running nodes spend their processor time, by stage. Needs `perf`, and a build of the profile `dist`.
#
#   tests/profile.sh PID[,PID…] [SECONDS]
#
# A sample counts for the first stage below that its thread's name or its stack matches. The actors' handlers are
# inlined into actix, so stages are known by what they call.
set -euo pipefail

readonly pids="${1:?the ids of the processes, with commas between them}" seconds="${2:-3}"
readonly STAGES='log writers: full redo files into LMDB=redo::Inner.*::settle|collect_garbage
log writers: the redo log and its sync=LentLog|log_writer::
workers, the state machine, its flushes=state_flusher::|StateStore|workers::Pool::work
batchers=batcher::
groups: raft-rs, messages, status=group::Group|Applier|inbox::Turns
links, QUIC, encryption=quinn|LaneTask|PeerLink|LinkEvents|link::outgoing
callers; HTTP/2, gRPC and their sockets=^bench-callers|h2::|hyper|tonic|listener::|etcd::
waking threads, scheduling tasks=.'

data="$(mktemp)"
trap 'rm -f "$data" "$data.old"' EXIT
perf record --quiet -p "$pids" -e cpu-clock -F 1000 --call-graph dwarf,16000 -o "$data" -- sleep "$seconds"
perf script -i "$data" -F comm,ip,sym --no-inline 2>/dev/null |
    STAGES_TEXT="$STAGES" awk -v RS= '
        BEGIN { stages = split(ENVIRON["STAGES_TEXT"], line, "\n") }
        {
            for (at = 1; $0 !~ substr(line[at], index(line[at], "=") + 1); at++) {}
            samples[at]++
        }
        END {
            if (NR == 0) { print "no samples: do these processes run?" > "/dev/stderr"; exit 1 }
            for (at = 1; at <= stages; at++)
                printf "%3.0f %%  %s\n", 100 * samples[at] / NR, substr(line[at], 1, index(line[at], "=") - 1)
        }'

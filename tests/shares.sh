#!/usr/bin/env bash
# Shares of processor time by the kind of function that was running: a column for each file of perf's samples.
#
#   tests/shares.sh FILE…
#
# A sample counts for the first kind below that its function matches. profile.sh sorts by stage instead.
set -euo pipefail

readonly KINDS='copies in user space=__mem(move|cpy|set)
copies in the kernel=copy_folio|copy_page|_copy_(to|from)_iter|rep_movs
fresh pages=page_fault|clear_page|init_pages|post_alloc_hook|anonymous_page|mm_fault|from_freelist|alloc_[a-z_]*pages|memcg|mem_cgroup
the allocator=] _?mi_
checksums=crc
encryption=ring_core|ring::
QUIC=quinn
waking threads, scheduling tasks=task_switch|_raw_spin_unlock|schedule|futex|epoll|tokio::|actix::
the rest of the kernel: sockets, files=[[]k]
the rest: Raft, actors, LMDB, the protocol=.'

: "${1:?files that perf has recorded}"
for file in "$@"; do
    perf report -i "$file" --sort sym --fields sample,sym --no-children -g none --stdio 2>/dev/null | grep '^ *[0-9]' || {
        echo "$file has no samples" >&2
        exit 1
    }
    echo end
done | KINDS_TEXT="$KINDS" awk '
    BEGIN { kinds = split(ENVIRON["KINDS_TEXT"], line, "\n") }
    $0 == "end" { files++; next }
    {
        for (at = 1; $0 !~ substr(line[at], index(line[at], "=") + 1); at++) {}
        samples[at, files + 0] += $1
        all[files + 0] += $1
    }
    END {
        for (at = 1; at <= kinds; at++) {
            printf "| %s |", substr(line[at], 1, index(line[at], "=") - 1)
            for (file = 0; file < files; file++) printf " %.0f %% |", 100 * samples[at, file] / all[file]
            print ""
        }
    }'

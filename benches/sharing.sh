#!/usr/bin/env bash
# Measures all that concerns several mounts. With --quick the rows are shorter and the waits too, and all takes about
# three minutes. Needs root, git, iproute2 and python3; two_mounts.sh says what the comparison with MooseFS needs.
set -euo pipefail
part() { echo "== $*" && "$(dirname "$0")/$1" "${@:2}"; }
if [ "${1:-}" = --quick ]; then
    part two_mounts.sh --rounds 1 --seconds 2 --exchanges 100000 --accesses 100000 --tree-files 2000
    part unchanged.sh 8000 3
    part pauses.sh 100 3
    part many_mounts.sh 200 500 5
else
    part two_mounts.sh --rounds 3 --exchanges 100000 --accesses 100000
    part unchanged.sh
    part pauses.sh
    part many_mounts.sh
fi

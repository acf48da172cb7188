#!/usr/bin/env bash
# Measures MooseNG beside MooseFS and libfuse's passthrough, and writes the tables of docs/reference/benchmarks.md and the
# chart. Needs root, Debian, an idle machine and 30 GB in /var/tmp. It installs the packages that are missing, and then takes
# up to nine minutes: it makes five rounds, or as many as fit. target/benchmarks gets the values of all rounds.
# With --quick the script makes one tiny round, and writes the page and the chart there too, instead of to docs.
set -euo pipefail
[[ $* = "" || $* = --quick ]] || { echo "usage: $0 [--quick]" >&2; exit 2; }
binaries=${MOOSENG_BINARIES:-$(dirname "$0")/../target/release}
for program in mooseng mooseng-master mooseng-chunkserver mooseng-mount; do
    # PATH could lead to an installed program of another build.
    [[ -x $binaries/$program ]] || { echo "$binaries has no $program: run cargo build --release" >&2; exit 1; }
done
# The namespaces of common.sh have no network, so the packages come first.
packages=(fuse3 gcc iproute2 libfuse3-dev pkg-config python3 rsync)
# A MooseFS in PATH is preferred, because Debian 12 has only version 3.
type -p mfsmaster > /dev/null || packages+=(moosefs-{chunkserver,client,master})
[ $$ = 1 ] || "$(dirname "$0")/../.ci/install" "${packages[@]}"
. "$(dirname "$0")/common.sh"

# No round begins that is expected to end after the first time. The second one ends a run that hangs. The rest of the
# nine minutes is for removing the files, which is slow on a disk that is mounted with `discard`.
ROUNDS_SECONDS=400 LIMIT_SECONDS=450

# mooseng_cluster NAME: starts a cluster, and mounts it on NAME and NAME-2.
mooseng_cluster() (
    mkdir $1.data && cd $1.data
    export MOOSENG_CREDENTIALS=$PWD/credentials
    local_cluster 3
    mounts ../$1 ../$1-2
)

run() {
    mooseng_cluster mooseng
    host=127.0.0.2 MOOSENG_LIMITS__LOCAL_SOCKETS=0 mooseng_cluster tls
    # In a condition the function would go on after an error.
    moosefs moosefs moosefs-2 &> moosefs.log &
    wait $! || { cat moosefs.log >&2; exit 1; }
    passthrough passthrough
    local results=$BENCHES/../target/benchmarks/results${1:+-quick}.json
    TMPDIR=$WORK python3 "$BENCHES/measure.py" "$results" $((ROUNDS_SECONDS - SECONDS)) "$@"
    python3 "$BENCHES/publish.py" "$results"
}

# All processes of the namespace end with this one, and so does each call that waits for one of its mounts.
trap 'exit 130' INT TERM
run "$@" &
running=$!
(sleep $LIMIT_SECONDS && echo "the run has not ended after $LIMIT_SECONDS s" >&2 && exit 1) &
wait -n $running $!

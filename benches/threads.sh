#!/usr/bin/env bash
# Measures what each load costs the threads of MooseNG over TCP and TLS, beside MooseFS. The arguments are loads of
# threads.py (shared hand_over long_listing large_directory cold_open streams short_reads; data_set and million run only when
# named). Prints the median of RUNS (3) runs. MooseNG has one chunkserver, and both masters keep their files in memory.
# Needs root, and Debian's iproute2, python3, moosefs-master, moosefs-chunkserver and moosefs-client.
. "$(dirname "$0")/common.sh"
export MOOSENG_LIMITS__LOCAL_SOCKETS=0
mkdir -p master1 mfs/master
for dir in master1 mfs/master; do mount -t tmpfs none $dir; done
LAYOUT=1+0 local_cluster 1
moosefs probe > moosefs.log 2>&1
python3 -u "$BENCHES/threads.py" "$@"

#!/usr/bin/env bash
# Compares a mount with a local directory, and with libfuse's example that hands each call to a local directory. The
# arguments go to `mooseng bench`. Needs root, and Debian's iproute2, libfuse3-dev and pkg-config.
. "$(dirname "$0")/common.sh"
mkdir mount local passthrough behind
cc -O2 -w /usr/share/doc/libfuse3-dev/examples/passthrough_ll.c $(pkg-config --cflags --libs fuse3) -o passthrough_ll
(ulimit -n "$(ulimit -Hn)" && ./passthrough_ll -o "source=$WORK/behind" passthrough)
local_cluster 3
mooseng-mount 127.0.0.1 mount
mooseng bench mount --against passthrough --against local "$@"

#!/usr/bin/env bash
# Compares a mount with a local directory, and with libfuse's example that hands each call to a local directory. The
# arguments go to `mooseng bench`. Needs root, and Debian's iproute2, libfuse3-dev and pkg-config.
. "$(dirname "$0")/common.sh"
mkdir mount local passthrough behind 1 2 3
cc -O2 -w /usr/share/doc/libfuse3-dev/examples/passthrough_ll.c $(pkg-config --cflags --libs fuse3) -o passthrough_ll
(ulimit -n "$(ulimit -Hn)" && ./passthrough_ll -o "source=$WORK/behind" passthrough)
mooseng init --data master > /dev/null
mooseng-master --data master --listen 127.0.0.1 &
soon "mooseng --masters 127.0.0.1 token master"
for n in 1 2 3; do mooseng-chunkserver --data $n --listen 127.0.0.1:943$n --masters 127.0.0.1 & done
soon "mooseng --masters 127.0.0.1 chunkserver list | grep s3"
mooseng-mount 127.0.0.1 mount
mooseng bench mount --against passthrough --against local "$@"

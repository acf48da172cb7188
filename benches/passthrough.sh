#!/usr/bin/env bash
# Compares a mount with a local directory, and with libfuse's example that hands each call to a local directory. The
# arguments go to `mooseng bench`. Needs root, and Debian's iproute2, libfuse3-dev and pkg-config.
. "$(dirname "$0")/common.sh"
mkdir mount local
passthrough passthrough
local_cluster 3
mooseng-mount 127.0.0.1 mount
mooseng bench mount --against passthrough --against local "$@"

#!/usr/bin/env bash
# Measures all figures of the benchmark pages in docs/reference in one run, in about 40 minutes.
# Needs root and an idle machine.
set -euo pipefail
cd "$(dirname "$0")"
../.ci/install git iproute2 python3 rsync fuse3 libfuse3-dev pkg-config vde-switch vde-wirefilter vdeplug
echo "commit $(git rev-parse --short HEAD), Linux $(uname -r), $(nproc) cores"
part() { echo "== $*" && "$@"; }
part ./passthrough.sh --rounds 3 --size-mib 512 --files 2000 --accesses 2000 --tree-files 2000
part ./tls.sh --rounds 3 --size-mib 256 --files 500 --accesses 500 --tree-files 100
part ./memory.sh 600000
part env MIB=8 ./slow_links.sh
part ./compression.sh
part ./regions.sh 20
part ./sharing.sh

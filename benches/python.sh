#!/usr/bin/env bash
# Measures the Python package beside a mount and beside s3fs through a gateway, over TCP and TLS. Prints the medians of RUNS (5)
# turns with FILES (4000) files.
# Needs root, Debian's iproute2, and a python3 with s3fs and a wheel from `maturin build --release`.
. "$(dirname "$0")/common.sh"
export MOOSENG_CLUSTER__MASTERS=$host MOOSENG_LIMITS__LOCAL_SOCKETS=0 MOOSENG_CREDENTIAL=$WORK/all.credential
local_cluster 3
mooseng export create all --volume / --root > /dev/null
eval "$(mooseng s3 key create all)"
export AWS_ENDPOINT_URL=http://$host:9426
mounts writer
python3 "$BENCHES/samples.py" prepare
mkdir mount
for _ in $(seq "${RUNS:-5}"); do
    for way in {mooseng,mount,s3fs}_{one_by_one,batches}; do
        # Each turn has new clients, whose caches are empty. The servers have the files in memory.
        mooseng-mount $host mount
        mooseng s3 serve all.credential &
        soon ": < /dev/tcp/$host/9426"
        python3 "$BENCHES/samples.py" $way >> $way.rates
        umount mount && kill $! && wait $!
    done
done
for file in *.rates; do echo "${file%.*}: $(median < "$file") files/s"; done
python3 "$BENCHES/samples.py" workers
python3 "$BENCHES/samples.py" writes

#!/usr/bin/env bash
# Restores a volume of FILES (100000) files and 2 GiB from its snapshot three times, and removes the clones. Then it makes and lists
# VOLUMES (50000) claims through the driver for Kubernetes. Fails if a restore takes 30 s or new space.
# Needs root, 6 GB in /var/tmp, and Debian's iproute2 and python3-grpcio.
. "$(dirname "$0")/common.sh"
export MOOSENG_CLUSTER__MASTERS=$host
files=${FILES:-100000} volumes=${VOLUMES:-50000}
timed() { TIMEFORMAT="$1: %1R s" && time "${@:2}" > out; }
stored() { du --summarize --total --apparent-size --block-size 1M server? | awk 'END { print $1 }'; }
sum() { tar --create --sort name --directory "$1" . | cksum; }

local_cluster 3
mooseng volume create /k8s > out && mooseng volume create /k8s/source > out
mooseng export create k8s --volume /k8s --manage > out
mounts all
python3 - "$files" <<'END'
import os, pathlib, sys
for number in range(files := int(sys.argv[1])):
    os.makedirs(path := f"all/k8s/source/{number // 1000}", exist_ok=True)
    pathlib.Path(path, str(number)).write_bytes(os.urandom((2 << 30) // files))
END
mooseng snapshot create /k8s/source then > out
before=$(stored)
for turn in 1 2 3; do timed "restore of $files files" timeout 30 mooseng volume clone /k8s/source /k8s/clone$turn --snapshot then; done
echo "MiB on the chunkservers: $before before, $(stored) after"
[ "$(stored)" -le "$before" ]
mooseng export create clone --volume /k8s/clone1 --ro --root > out && mkdir clone && mooseng-mount clone.credential clone
[ "$(sum clone)" = "$(sum all/k8s/source)" ]
umount all clone
for turn in 1 2 3; do timed "removal" mooseng volume remove --recursive /k8s/clone$turn; done

mooseng csi controller --socket csi --credential k8s.credential &
soon "test -S csi"
timed "$volumes claims made" /usr/bin/python3 - "$volumes" <<'END'
import concurrent.futures, grpc, sys
create = grpc.insecure_channel("unix:csi", [("grpc.default_authority", "localhost")]).unary_unary("/csi.v1.Controller/CreateVolume")
# A CreateVolumeRequest of proto/csi.proto: a name of 40 letters, 1 GiB, for many writers.
claim = lambda number: b"\x0a\x28pvc-%036d" % number + bytes.fromhex("1206 088080808004 1a06 1200 1a020805")
list(concurrent.futures.ThreadPoolExecutor(32).map(create, map(claim, range(int(sys.argv[1])))))
END
timed "listed" mooseng volume list
[ "$(grep -c /pvc- out)" = "$volumes" ]
timed "one more export" mooseng export create last --volume /k8s/source
timed "status" mooseng status

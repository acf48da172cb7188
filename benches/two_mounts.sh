#!/usr/bin/env bash
# What two mounts get that share files. If Debian's moosefs-master, moosefs-chunkserver and moosefs-client are installed,
# MooseFS takes turns with MooseNG. So does another build, if OLD names the directory of its programs. Each system has
# one master, two chunkservers and its default settings. The arguments go to `mooseng bench`. Needs root and iproute2.
. "$(dirname "$0")/common.sh"

# MooseFS refuses loopback addresses, so this namespace gets another one.
moosefs() {
    local address=10.0.0.1 n
    ip address add $address/32 dev lo
    mkdir -p mfs/{master,1/disk,2/disk} MooseFS MooseFS-2
    # Its daemons would otherwise take the highest priority, and so the processors from the mounts.
    settings() { printf '%s\n' WORKING_{USER,GROUP}=root NICE_LEVEL=0 DISABLE_OOM_KILLER=0 "DATA_PATH=$WORK/mfs/$1" "${@:2}" > mfs/$1.cfg; }
    cp /var/lib/mfs/metadata.mfs.empty mfs/master/metadata.mfs
    echo "* / rw,alldirs,maproot=0:0" > mfs/exports
    settings master "EXPORTS_FILENAME=$WORK/mfs/exports" MATO{ML,CS,CL}_LISTEN_HOST=$address
    mfsmaster -n -c mfs/master.cfg start
    for n in 1 2; do
        echo "$WORK/mfs/$n/disk" > mfs/$n/disks
        settings $n "HDD_CONF_FILENAME=$WORK/mfs/$n/disks" {MASTER,CSSERV_LISTEN}_HOST=$address CSSERV_LISTEN_PORT=952$n
        mfschunkserver -n -c mfs/$n.cfg start
    done
    for n in MooseFS MooseFS-2; do mfsmount $n -H $address -o mfsnice=0; done
    soon "echo x > MooseFS/probe && mfsfileinfo MooseFS/probe | grep 'copy 2' || { rm MooseFS/probe; false; }"
}

local_cluster 2
mounts MooseNG MooseNG-2
places=(MooseNG --second MooseNG-2)
if command -v mfsmaster mfschunkserver mfsmount | grep -c . | grep -qx 3; then
    moosefs > moosefs.log 2>&1
    mfsmaster -v | sed -n '1s/^version: */MooseFS /p'
    places+=(--against MooseFS --second MooseFS-2)
else
    echo "MooseFS is not installed"
fi
if [ -n "${OLD:-}" ]; then
    # PATH would lead to this build's programs, and the build would be compared with itself.
    [[ $OLD = /* && -x $OLD/mooseng-mount ]] || { echo "OLD must be the absolute path of a directory with programs" >&2; exit 1; }
    mkdir old.data
    (cd old.data; PATH=$OLD:$PATH host=127.0.0.2 MOOSENG_CREDENTIALS=$PWD/credentials; local_cluster 2; mounts ../old ../old-2)
    places+=(--against old --second old-2)
fi
mooseng bench "${places[@]}" "$@"

#!/usr/bin/env bash
# What encryption costs. Five clusters of one master and three chunkservers take turns; the arguments go to
# `mooseng bench`. With OLD=DIR, only the processor time of TLS is measured, beside the programs in DIR.
# Needs root and iproute2.
. "$(dirname "$0")/common.sh"

# cluster NAME LOCAL_SOCKETS [FLAG OF INIT]: with "veth" in the name, the mount has a namespace of its own.
cluster() {
    local name=$1 mounts_on=$1 source=10.0.0.1
    export MOOSENG_LIMITS__LOCAL_SOCKETS=$2 MOOSENG_CREDENTIALS=$WORK/$name.data/credentials
    mkdir -p "$name" "$name".data/{2,3,4}
    machine "$name" && machine "$name-far"
    ip link add eth0 netns "$name" type veth peer name eth0 netns "$name-far"
    on "$name" sh -c 'ip address add 10.0.0.1/24 dev eth0 && ip link set eth0 up'
    on "$name-far" sh -c 'ip address add 10.0.0.2/24 dev eth0 && ip link set eth0 up'
    mooseng init --data "$name.data/master" "${@:3}" > /dev/null
    on "$name" mooseng-master --data "$name.data/master" --listen $source &
    for n in 2 3 4; do on "$name" mooseng-chunkserver --data "$name.data/$n" --listen $source:942$n --masters $source & done
    soon "on $name mooseng --masters $source chunkserver list | grep s3"
    [[ $name != veth* ]] || mounts_on=$name-far
    on "$mounts_on" mooseng-mount $source "$name"
}

# The time that all processors have worked, in hundredths of a second.
busy() { awk '/^cpu /{ print $2 + $3 + $4 + $7 + $8 }' /proc/stat; }

cluster veth-tls 0
if [ -n "${OLD:-}" ]; then
    PATH=$OLD:$PATH cluster veth-old 0
    names=(veth-{tls,old})
else
    cluster unix-socket 1
    cluster loopback-clear 0 --without-identity
    cluster loopback-tls 0
    cluster veth-clear 0 --without-identity
    names=(unix-socket {loopback,veth}-{clear,tls})
    mooseng bench unix-socket --against={loopback,veth}-{clear,tls} "$@"
fi

echo "processor seconds for each GB, all processes together: written, read"
for _ in 1 2 3; do
    for name in "${names[@]}"; do
        began=$(busy)
        dd if=/dev/zero of=$name/large bs=1M count=954 conv=fsync status=none
        written=$(busy)
        dd if=$name/large of=/dev/null bs=1M iflag=direct status=none
        echo "$name $((written - began)) $(($(busy) - written))"
        rm $name/large && sleep 5
    done
done | sort -s -k1,1 | awk '{ printf "%-15s %.2f %.2f\n", $1, $2 / 100, $3 / 100 }'

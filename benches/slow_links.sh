#!/usr/bin/env bash
# A mount behind a slow link writes a file with two copies, and a new mount reads it. Prints the speed as a share of the
# link's, and the bytes on the link as a multiple of the necessary ones. The arguments are the link's speeds in Mbit/s
# (50 10 2); MIB is the size of the file (20). Needs root and iproute2 with tbf.
. "$(dirname "$0")/common.sh"
bytes=$((${MIB:-20} << 20))
[ $# -gt 0 ] || set -- 50 10 2

# row NAME MACHINE NECESSARY COMMAND: runs the command, for which the machine must send so many bytes.
row() {
    local before=$(sent $2) began=$EPOCHREALTIME
    "${@:4}"
    echo "$mbits $1 $3 $(($(sent $2) - before)) $began $EPOCHREALTIME" | awk '{ took = $6 - $5
        printf "%3d Mbit/s %-5s %6.1f s, %.2f of the link, %.2f times the bytes\n", $1, $2, took, $3 * 8e-6 / took / $1, $4 / $3 }'
}
sent() { on $1 awk '/eth0/{ print $10 }' /proc/net/dev; }
admin() { on cluster mooseng --masters 10.0.0.1 "$@"; }

mkdir mount s1 s2
head -c $bytes /dev/urandom > noise
machine cluster && machine home
ip link add eth0 netns cluster type veth peer name eth0 netns home
on cluster sh -c 'ip address add 10.0.0.1/24 dev eth0 && ip link set eth0 up'
on home sh -c 'ip address add 10.0.0.2/24 dev eth0 && ip link set eth0 up'
# Otherwise the counters leave out the headers of all but the first packet of each burst.
for end in cluster home; do on $end ip link set eth0 gso_max_segs 1; done
mooseng init --data master --layout 1+1 > /dev/null
on cluster mooseng-master --data master --listen 10.0.0.1 &
for s in 1 2; do on cluster mooseng-chunkserver --data s$s --masters 10.0.0.1 --listen 10.0.0.1:950$s & done
soon "admin chunkserver list | grep s2"
admin export create all --volume / --root > /dev/null
for mbits; do
    for end in cluster home; do on $end tc qdisc replace dev eth0 root tbf rate ${mbits}mbit burst 128k latency 50ms; done
    on home mooseng-mount all.credential mount
    row write home $((bytes * 2)) dd if=noise of=mount/$mbits bs=1M conv=fsync status=none
    umount mount
    on home mooseng-mount all.credential mount
    row read cluster $bytes cmp noise mount/$mbits
    umount mount
done

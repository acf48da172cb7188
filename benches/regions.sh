#!/usr/bin/env bash
# Three regions, 40 ms apart each way, each with a master, two chunkservers and a mount. Measures calls, kills the
# leader, cuts a region off for $1 seconds (180), and reads everything in each region.
# Needs root, and Debian's iproute2, python3, vde-switch, vde-wirefilter and vdeplug.
. "$(dirname "$0")/common.sh"
regions=(eu us ap)
declare -A switch master

# Each region's wire to the hub takes half of the way. A switch ends with its standard input.
vde_switch --sock hub < <(sleep infinity) > /dev/null &
for n in 0 1 2; do
    r=${regions[n]}
    machine $r && mkdir -p $r/{2,3,mount}
    nsenter --net=/run/netns/$r vde_switch --sock $r/switch --tap tap0 < <(sleep infinity) > /dev/null & switch[$r]=$!
    soon "[ -e hub/ctl -a -e $r/switch/ctl ] && on $r ip link set tap0 up"
    on $r ip address add 10.0.0.$((n + 1))/24 dev tap0
    dpipe vde_plug "$WORK/hub" = wirefilter --delay 20 = vde_plug "$WORK/$r/switch" 2> /dev/null &
done

admin() { on eu mooseng --masters 10.0.0.1 "$@"; }
start_master() { nsenter --net=/run/netns/$1 mooseng-master --data $1/master --labels region=$1 "${@:2}" & master[$1]=$!; }
mooseng init --data eu/master > /dev/null
start_master eu
soon "admin token master"
for n in 1 2; do
    start_master ${regions[n]} --join "$(admin token master 2> /dev/null)"
    soon "admin master add 10.0.0.$((n + 1))"
done
for r in "${regions[@]}"; do
    for n in 2 3; do on $r mooseng-chunkserver --data $r/$n --listen 0.0.0.0:942$n --masters 10.0.0.1 --labels region=$r & done
done
soon "admin chunkserver list | grep s6"
admin class create default 1+1 --survive region
admin class create near 1+1 --home eu --copy us,ap
for r in "${regions[@]}"; do on $r env MOOSENG_LIMITS__INODES_HELD_MAX=0 mooseng-mount -o sync_close 10.0.0.1 $r/mount; done
mkdir eu/mount/near && admin class set /near near

# times N COMMAND: the milliseconds of N runs, sorted. The command gets the number of the run.
times() {
    for n in $(seq $1); do
        local began=${EPOCHREALTIME/[.,]/}
        "${@:2}" $n
        echo $(((${EPOCHREALTIME/[.,]/} - began) / 1000))
    done | sort -n
}
head -c 32K /dev/urandom > content

# No mount looks at one of these files and directories twice, so no answer comes from a cache.
for n in $(seq 100); do (mkdir -p eu/mount/near/$n/empty && cp content eu/mount/near/$n/file) & writers+=($!); done
wait "${writers[@]}"
sleep 30
soon "admin --json region list | grep -c '\"behind_bytes\": 0' | grep 3"
admin region list
for r in "${regions[@]}"; do
    mkdir $r/cold && on $r mooseng-mount 10.0.0.1 $r/cold
    echo "$r: $(python3 "$BENCHES/looks.py" $r/cold/near)"
done

opens() { : < $1/mount/$1-small-1; }
small() { printf '%4096s' '' > $1/mount/$1-$2-$3; }
syncs() { dd if=content bs=32K conv=fsync status=none >&3; }
for r in eu us; do
    exec 3> $r/mount/$r-synced
    echo "$r: create + 4 KiB + close, median: $(times 15 small $r small | sed -n 8p) ms"
    echo "$r: open, 99 of 100: $(times 100 opens $r | sed -n 99p) ms"
    echo "$r: write + fsync, 99 of 100: $(times 100 syncs | sed -n 99p) ms"
    exec 3>&-
done

(sleep 2 && kill -KILL ${master[eu]}) &
echo "us: longest create + 4 KiB + close while the leader dies: $(times 15 small us during | tail -1) ms"
start_master eu
soon "admin status | grep 'leader m[23]'"

# The region that is cut off does not lead, so the term must stay.
away=$(admin status | grep -c 'leader m2' > /dev/null && echo ap || echo us)
state() { admin status | grep -o 'term [0-9]*' && admin --json file info /$away-before | grep -o '"server": *[0-9]*'; }
dd if=content of=$away/mount/$away-before conv=fsync status=none
before=$(state)
kill -STOP ${switch[$away]}
dd if=content of=eu/mount/meanwhile conv=fsync status=none
cmp content eu/mount/$away-before
sleep "${1:-180}"
kill -CONT ${switch[$away]}
for r in "${regions[@]}"; do cmp content $r/mount/meanwhile; cmp content $r/mount/$away-before; done
diff <(echo "$before") <(state)
echo "$away has returned: no election, its file has not moved, and every region reads what was written"

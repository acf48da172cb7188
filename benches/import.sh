#!/usr/bin/env bash
# Tries `mooseng import` on MooseFS. The arguments name the cases; PATH chooses the version of MooseFS.
#   whole   a tree with all kinds of files, classes, quotas and exports; twenty kills, and a writer until the last pass
#   speed   FILES (50000) small files beside rsync, 16 readers of the source and 16 writers of the target, RUNS (3) times
#   move    empties a source that fills 80 % of three disks of DISK_MB (1536) which both systems share, through kills of import and mount
#   memory  FILES (2000000) empty files from a tmpfs
# Needs root, and Debian's acl, attr, iproute2, moosefs-chunkserver, moosefs-client, moosefs-master, procps, python3, rsync and time.
. "$(dirname "$0")/common.sh"
export MOOSENG_CLUSTER__MASTERS=$host XDG_STATE_HOME=$WORK/state
tree=$BENCHES/../daemons/tests/system/import/tree.py
for n in $([[ $* != move ]] || seq 3); do
    mkdir -p disk$n && mount -t tmpfs -o size=${DISK_MB:-1536}M none disk$n
    mkdir -p disk$n/{ours,theirs} mfs/$n && ln -s "$WORK/disk$n/ours" server$n && ln -s "$WORK/disk$n/theirs" mfs/$n/disk
done
local_cluster 3
mounts ours witness
moosefs theirs writer &> moosefs.log &
wait $! || { cat moosefs.log >&2; exit 1; }

# killed DIR ARGUMENT...: an import into that directory, which is killed as soon as it has made a few more names there.
killed() {
    count() { find "$1" 2> /dev/null | wc -l || true; }
    local wanted=$(($(count $1) + 1 + RANDOM % 10))
    mooseng import ${from:-theirs} "$@" &>> killed.log &
    while [ -e /proc/$! ] && [ "$(count $1)" -lt $wanted ]; do sleep 0.02; done
    kill -KILL $! 2> /dev/null && echo -n "killed at $(count $1) names; " || true
    wait $! 2> /dev/null || true
}
has() { "${@:2}" > out && grep -q -- "$1" out || { echo "${*:2} lacks $1:" && cat out && false; } >&2; }

whole() (
    cd theirs
    mfsscadmin create -K '3*' triple && mfsscadmin create -K '3*' -A '2*' -d 1 aging
    # Only MooseFS 4 can take the age from the mtime, by which a file of this script can be old.
    mfsscadmin modify -o m aging &> /dev/null && old=mfs-aging-archive
    mkdir home jobs old && mfssetsclass triple jobs && mfssetsclass aging old && mfssettrashtime 0 jobs
    for dir in home jobs old; do python3 "$tree" make $dir/tree 600; done
    head -c 70M /dev/urandom > home/large && mfsmakesnapshot home/large home/snapshot && echo more >> home/large
    ln jobs/tree/first home/across && mfssetsclass triple home/tree/first && mfssetquota -I 5000 -L 10G -i 4000 home
    printf '# ours\r\n10.0.0.0/8\t/home\trw,password=x\r\n127.0.0.1 /jobs ro,maproot=0 # why\r\n*\t.\trw\r\n' > ../exports
    cd ..
    mooseng import theirs ours/new --exports exports --dry-run
    python3 "$tree" change writer/jobs/tree &
    writing=$!
    for _ in {1..20}; do killed ours/new --exports exports --delete --limit 5M; done
    mooseng import theirs ours/new --exports exports --delete 2> changed.log || [ "$(grep -c ^failed changed.log)" = 0 ] || { cat changed.log && false; }
    kill $writing && sleep 2
    mooseng import theirs ours/new --delete
    for dir in home jobs old; do diff <(python3 "$tree" list writer/$dir) <(python3 "$tree" list witness/new/$dir); done
    mooseng import theirs ours/new --verify
    has ' 0 copied' mooseng import theirs ours/new
    has mfs-triple mooseng class get witness/new/jobs/tree/first
    has mfs-triple mooseng class get witness/new/home/tree/first
    mfssetsclass triple writer/home/tree/setuid && sleep 2 && has ' 0 copied' mooseng import theirs ours/new --delete
    has mfs-triple mooseng class get witness/new/home/tree/setuid
    has "${old:-mfs-aging}" mooseng class get witness/new/old/tree/setuid
    has '9.3 GiB.* 5001' mooseng quota /new/home
    has '"off"' mooseng --json history /new/jobs
    has /new/jobs mooseng export list && test -s mfs-home-*.credential
    diff <(mooseng file info witness/new/home/large | sed -n 4p | xargs) <(mooseng file info witness/new/home/snapshot | sed -n 4p | xargs)
    [ "$(stat -c %b witness/new/home/tree/sparse)" -lt 1000 ]
    # MooseFS shows the times of a write in place up to a second after its fsync.
    for byte in a b c; do echo $byte | dd of=writer/old/tree/c/1 conv=notrunc,fsync status=none && sleep 2 && mooseng import theirs ours/new --delete && cmp {writer,witness/new}/old/tree/c/1 || exit; done
    mkdir -p writer/slow/dir && head -c 900K /dev/urandom > writer/slow/dir/file && sleep 2
    (soon 'ls ours/slow/dir/.mooseng-import-*' && echo more >> writer/slow/dir/file) &
    has '^changed: .*file' sh -c '! mooseng import theirs/slow ours/slow --limit 150K 2>&1'
    mkdir sub && mfsmount sub -H 10.0.0.1 -P 8421 -S /home &> out
    has '^export.*mfs-home' mooseng import sub ours/sub --exports exports --dry-run
    echo "the tree has arrived"
)

speed() {
    busy() { cat /proc/[0-9]*/stat 2> /dev/null | awk '$2 ~ /^\(mfs/ { ticks += $14 + $15 } END { print int(ticks / 100) }' || true; }
    timed() {
        cold && sleep 1 && local before=$(busy)
        /usr/bin/time --append --output "seconds.$1" --format %e "${@:2}" > out
        echo $(($(busy) - before)) >> "busy.$1"
    }
    mkdir writer/small && seq 100 | xargs -P 16 -I @ python3 "$tree" small writer/small/@ $((${FILES:-50000} / 100))
    for turn in $(seq "${RUNS:-3}"); do
        timed "16 readers" sh -c 'ls -d theirs/small/* | xargs -P 16 -I @ sh -c "cat @/* > /dev/null"'
        for pass in first again; do
            timed "import, $pass" mooseng import theirs/small ours/import$turn
            timed "rsync, $pass" rsync -aHAX theirs/small/ ours/rsync$turn
        done
        [ -e /run/small ] || cp -r ours/import1 /run/small
        timed "16 writers" sh -c "mkdir ours/cp$turn && ls -d /run/small/* | xargs -P 16 -n 1 cp -rt ours/cp$turn"
        tail -qn 1 seconds.* | xargs
    done
    for file in seconds.*; do echo "${file#*.}: $(median < "$file") s, with $(median < "busy.${file#*.}") s of processor time in MooseFS"; done
}

move() {
    local from=theirs/source
    python3 "$tree" make $from/tree 900 && mfssettrashtime -r 0 $from > out && mooseng history / off > out
    used() { df --total --output=pcent disk? | tail -n 1 | tr -dc 0-9; }
    while [ "$(used)" -lt 80 ]; do head -c 3M /dev/urandom > "$(mktemp -p $from)"; done
    python3 "$tree" list $from > before
    # mfsmount keeps its last 5,000 files for ten minutes, also removed ones. These files displace them, as a larger source would.
    mkdir theirs/others && touch theirs/others/{0..5100}
    while sleep 30; do cat theirs/others/*; done &
    echo "$(used) % of the disks are used"
    echo CHUNKS_LOOP_MIN_TIME=60 >> mfs/master.cfg && mfsmaster -c mfs/master.cfg reload 2> out
    for _ in {1..5}; do
        mooseng import $from ours/moved --move --limit 30M &>> killed.log &
        sleep $((1 + RANDOM % 3)).$RANDOM && pkill -KILL -f "mooseng-mount $host ours" && echo -n "mount killed with $(find $from | wc -l) names left; "
        wait $! || true
        umount ours && mooseng-mount $host ours
    done
    for _ in {1..20}; do killed ours/moved --move --limit 20M; done
    mooseng import $from ours/moved --move
    [ -z "$(find $from ! -type d)" ]
    python3 "$tree" list witness/moved | diff before -
    echo "all files have moved within $SECONDS s"
}

memory() {
    mkdir many && mount -t tmpfs -o nr_inodes=0 none many
    for dir in many/{1..200}; do mkdir $dir && (cd $dir && seq $((${FILES:-2000000} / 200)) | xargs touch); done
    /usr/bin/time --format '%e s, at most %M kB' mooseng import many ours/many
}

for case in "${@:-whole}"; do $case; done

#!/bin/sh
# Has written store-1.tar.gz, as root and with the first version that has `mooseng send`:
#   mooseng dev --mount /tmp/m -- sh store-1.sh /tmp/m
set -eu
mount=$1
archive=$PWD/store-1.tar.gz
cd "$(mktemp -d)"
mkdir store
mooseng key key
mooseng export create copy --volume "$mount" --send
(
    cd "$mount"
    mkdir dir
    seq 3000 > dir/text
    head -c 200000 /dev/urandom > dropped
    ln dir/text hard
    ln -s dir/text soft
    mkfifo pipe
    echo odd > "$(printf 'new\nline\377')"
    truncate -s 100K sparse
    echo end >> sparse
    chown 1001:1002 sparse
    setfacl -m u:7:r hard
    setfattr -n user.note -v one dir
)
mooseng send copy.credential store --key key
rm "$mount/dropped"
echo more >> "$mount/hard"
mooseng send copy.credential store --key key
mooseng prune store --key key --last 1
cp -a "$mount/." tree
tar -czf "$archive" --format posix --xattrs --acls --numeric-owner key store tree

#!/usr/bin/env bash
# Writes 0.5.0.tar.xz into the current directory. Run it as root, with the programs of that release in PATH:
#   unshare --net --pid --fork --mount-proc bash 0.5.0-group.sh
set -euo pipefail
archive=$PWD/0.5.0.tar.xz
work=$(mktemp -d)
cd "$work"
ip link set lo up
export MOOSENG_CREDENTIALS=$PWD/admin MOOSENG_LOG__LEVEL=warn
# With these limits the masters have both table files and a small log.
export MOOSENG_LIMITS__WAL_SEGMENT_BYTES=65536 MOOSENG_LIMITS__OVERLAY_BYTES_CHECKPOINT=4096

soon() { timeout 60 bash -c "until $1; do sleep 0.2; done" > /dev/null 2>&1; }
fill() { head -c 20000 /dev/zero | tr '\0' "$1" > "$2" && sync "$2"; }
stop() { kill "$1" && wait "$1"; }

mooseng init --data m1
mooseng-master --data m1 --listen 127.0.0.1:9420 &
masters=($!)
soon 'mooseng token master'
for n in 2 3; do
    address=127.0.0.1:$((9410 + 10 * n))
    mooseng-master --data m$n --listen $address --join "$(mooseng token master)" &
    masters+=($!)
    soon "mooseng master add $address"
done
mkdir c1 c2 all store
invitation=$(mooseng --json invite chunkserver | jq -r .token)
for n in 1 2; do
    mooseng-chunkserver --data c$n --listen 127.0.0.1:945$n --join "$invitation" &
    chunkservers+=($!)
    soon "mooseng chunkserver list | grep s$n"
done
mooseng-mount 127.0.0.1:9420 all
mooseng ca reader reader

# The files that the data of every release has.
(
    cd all
    mkdir -p dir/deep
    echo inline > dir/small
    chown 1000:1001 dir/small
    touch -d @981173106.789000001 dir/small
    ln dir/small dir/hard
    setfattr -n user.colour -v blue dir/small
    fill c dir/chunk && chmod 4755 dir/chunk
    ln -s ../small dir/deep/link
    mkfifo dir/pipe
    fill x cut && truncate -s 5000 cut
    touch gone && rm gone
    for n in {0..59}; do echo -n "$n" > "dir/deep/f$n"; done
    rm dir/deep/f{0..59..3}
    mv dir/deep/{f1,moved}
)

# A feed, rate limits, a locked snapshot, a user's removal, and an off-site copy.
mooseng volume create /home --owner 1000:1000
mooseng feed /home on
mooseng quota /home --calls 5000 --read 100M --write 50M
fill o all/home/file
mooseng snapshot create /home before
mooseng snapshot lock /home before --for 30d
fill n all/home/file
fill r all/home/removed
(cd all/home && setpriv --reuid 1000 rm -f removed)
mooseng key key
mooseng export create sender --volume /home --send
mooseng send sender.credential store --key key

# A volume in the trash.
mooseng volume create /old
mooseng quota /old --bytes 1M
fill v all/old/file
mooseng volume remove --recursive /old
soon '! test -e all/old'

# The volume of the Kubernetes claim team/db.
mooseng volume create /claims
mooseng export create csi --volume /claims --manage --root
mooseng --credential csi.credential csi controller --socket csi.sock &
soon 'test -S csi.sock'
python3 - > request << 'END'
import sys

def field(tag: int, value: bytes) -> bytes:
    return bytes([tag << 3 | 2, len(value)]) + value

# A CreateVolumeRequest for a mount with many writers.
body = field(1, b"pvc") + field(3, field(2, b"") + field(3, b"\x08\x05"))
for key, value in [(b"namespace", b"team"), (b"name", b"db")]:
    body += field(4, field(1, b"csi.storage.k8s.io/pvc/" + key) + field(2, value))
sys.stdout.buffer.write(len(body).to_bytes(5, "big") + body)
END
curl -sS --http2-prior-knowledge --unix-socket csi.sock -H 'content-type: application/grpc' \
    --data-binary @request -o reply http://localhost/csi.v1.Controller/CreateVolume
mooseng volume list | grep team/db
stop $!

# A bucket with settings, and a limited key.
mooseng volume create /data
mooseng export create data --volume /data --root
mooseng s3 key create data > key.env
mooseng s3 serve data.credential &
soon 'curl -f http://127.0.0.1:9426/_health'
# shellcheck source=/dev/null
. ./key.env
/usr/bin/python3 - << 'END'
import json

import boto3

s3 = boto3.client("s3", endpoint_url="http://127.0.0.1:9426")
s3.create_bucket(Bucket="pail")
s3.put_object(Bucket="pail", Key="a/object", Body=b"s" * 20000, Metadata={"colour": "blue"})
s3.put_object(Bucket="pail", Key="public/object", Body=b"by policy")
s3.put_object(Bucket="pail", Key="shared", Body=b"by ACL", ACL="public-read")
allow = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::pail/public/*"}
s3.put_bucket_policy(Bucket="pail", Policy=json.dumps({"Version": "2012-10-17", "Statement": [allow]}))
cors = {"AllowedOrigins": ["https://example.org"], "AllowedMethods": ["GET"]}
s3.put_bucket_cors(Bucket="pail", CORSConfiguration={"CORSRules": [cors]})
rule = {"ID": "tmp", "Status": "Enabled", "Filter": {"Prefix": "tmp/"}, "Expiration": {"Days": 7}}
s3.put_bucket_lifecycle_configuration(Bucket="pail", LifecycleConfiguration={"Rules": [rule]})
END
echo secret-of-the-limited-key | mooseng s3 key create data --bucket pail/a --ro --id limited --secret -
stop $!

mooseng umount all
mooseng backup encrypted.backup --key key
for pid in "${chunkservers[@]}"; do stop "$pid"; done
kill -9 "${masters[2]}"
stop "${masters[1]}"
stop "${masters[0]}"
truncate -s 0 m?/reserve
tar -c --sort name --mtime @0 --numeric-owner admin c? m? store key key.env encrypted.backup \
    {data,reader,sender}.credential | xz -9e > "$archive"
rm -r "$work"

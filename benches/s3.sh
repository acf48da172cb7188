#!/usr/bin/env bash
# Measures a gateway beside MinIO, both with one copy on one disk, and prints the medians of RUNS (5) turns. Then it times pages
# of a listing among KEYS (1000000) keys in one directory, and shows the gateway's memory with 200 uploads at once.
# Needs root, 12 GB in /var/tmp, Debian's curl, iproute2, python3 and socat, and `minio` from conda-forge's minio-server.
. "$(dirname "$0")/common.sh"
export MOOSENG_CLUSTER__MASTERS=$host
LAYOUT=1+0 local_cluster 1
mooseng history / off > /dev/null
mooseng export create all --volume / --root > /dev/null
eval "$(mooseng s3 key create all)"
mooseng s3 serve all.credential &
gateway=$!
MINIO_ROOT_USER=$AWS_ACCESS_KEY_ID MINIO_ROOT_PASSWORD=$AWS_SECRET_ACCESS_KEY MINIO_UPDATE=off MINIO_BROWSER=off HOME=$WORK \
    minio server --quiet --address $host:9000 minio > minio.log &
# A gateway's bytes cross one socket more than MinIO's. This relay shows what that alone costs.
socat -b $((1 << 20)) TCP-LISTEN:9001,bind=$host,fork,nodelay TCP:$host:9000,nodelay &
declare -A buckets=([MooseNG]=$host:9426/bench [MinIO]=$host:9000/bench)
head -c 128M /dev/urandom > /run/large && head -c 16M /run/large > /run/part && head -c 16K /run/large > /run/small
sum=$(sha256sum < /run/large | cut -c 1-64)

# s3 STREAMS ARGUMENT...: curl is the client, because an SDK would take more of the processors than the servers do.
s3() {
    curl --no-progress-meter --fail --fail-early --noproxy '*' --parallel --parallel-immediate --parallel-max $1 --aws-sigv4 aws:amz:us-east-1:s3 \
        -u "$AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY" -H "x-amz-content-sha256: ${signed:-UNSIGNED-PAYLOAD}" "${@:2}"
}

# timed NAME AMOUNT STREAMS ARGUMENT...: adds the amount per second to the results of $system.
timed() {
    sync
    local began=$EPOCHREALTIME
    s3 "${@:3}" > /dev/null
    echo $began $EPOCHREALTIME | awk "{ print $2 / (\$2 - \$1) }" >> "$system.$1"
}

for url in "${buckets[@]}"; do soon "s3 1 -X PUT $url"; done
for turn in $(seq "${RUNS:-5}"); do
    for system in "${!buckets[@]}"; do
        url=${buckets[$system]} megabytes=536.87
        timed "large PUT, 1 stream" $megabytes 1 -T /run/large "$url/large[1-4]"
        timed "large PUT, 4 streams" $megabytes 4 -T /run/large "$url/large[1-4]"
        signed=$sum timed "large PUT, 4 signed streams" $megabytes 4 -T /run/large "$url/large[1-4]"
        timed "large GET, 1 stream" $megabytes 1 "$url/large[1-4]"
        timed "large GET, 4 streams" $megabytes 4 "$url/large[1-4]"
        timed "large copy" 4 1 -X PUT -H "x-amz-copy-source: bench/large1" "$url/copy[1-4]"
        timed "small PUT, 1 stream" 300 1 -T /run/small "$url/$turn/alone[1-300]"
        timed "small PUT, 16 streams" 1000 16 -T /run/small "$url/$turn/small[1-1000]"
        timed "small GET, 1 stream" 300 1 "$url/$turn/alone[1-300]"
        timed "small GET, 16 streams" 1000 16 "$url/$turn/small[1-1000]"
        timed "small copy, 16 streams" 1000 16 -X PUT -H "x-amz-copy-source: bench/$turn/small1" "$url/$turn/copy[1-1000]"
    done
    system=relay timed GET $megabytes 4 "$host:9001/bench/large[1-4]"
done
printf '%-30s %8s %8s\n' "MB/s or objects/s" MooseNG MinIO
for file in MooseNG.*; do printf '%-30s %8.0f %8.0f\n' "${file#*.}" "$(median < "$file")" "$(median < "MinIO.${file#*.}")"; done
printf 'large GET, 4 streams, from MinIO through a relay: %.0f MB/s\n' "$(median < relay.GET)"

url=${buckets[MooseNG]}
s3 200 -T /run/part "$url/part[1-200]"
awk '/VmHWM/ { printf "most memory after 200 uploads at once: %d MB\n", $2 * 1.024e-3 }' /proc/$gateway/status

for keys in 2000 "${KEYS:-1000000}"; do
    # The order of the names is not that of their inodes.
    mounts mount$keys && mkdir mount$keys/bench/of$keys
    seq -f %08.0f $keys | shuf | (cd mount$keys/bench/of$keys && python3 -c 'import os, sys; any(os.close(os.open(line[:-1], os.O_CREAT)) for line in sys.stdin)')
    umount mount$keys
    for after in $(shuf -n 21 -i 0-$((keys - 1000))); do
        s3 1 -o page -w '%{time_total}\n' "$url?list-type=2&prefix=of$keys%2F&start-after=of$keys%2F$(printf %08d $after)"
        grep -q '<KeyCount>1000<' page
    done | median | awk "{ printf \"a page of 1,000 among $keys keys: %.1f ms\n\", \$1 * 1000 }"
done

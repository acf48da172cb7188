#!/usr/bin/env bash
# Measures `mooseng send` and `receive` beside restic, which backs up a snapshot on a mount. Both write to one MinIO. $1
# is one of the functions below: small, large. FILES and GIB set their sizes.
# Needs root, minio, restic, and Debian's curl, iproute2, jq, python3 and time.
. "$(dirname "$0")/common.sh"
export MOOSENG_CLUSTER__MASTERS=$host AWS_ENDPOINT_URL=http://$host:9000 AWS_{,SECRET_}ACCESS_KEY{,_ID}=password
export RESTIC_REPOSITORY=s3:$AWS_ENDPOINT_URL/bucket/restic RESTIC_PASSWORD=password RESTIC_CACHE_DIR=$WORK/cache
store=(s3://bucket/mooseng --key key)

requests() { curl -s $AWS_ENDPOINT_URL/minio/metrics/v3/api/requests | awk '/^minio_api_requests_total/ {n += $2} END {print n + 0}'; }
stored() { du -sb minio/bucket | cut -f1; }

# measure WHAT COMMAND: prints the time and the memory of the command, and what MinIO has got.
measure() {
    local asked=$(requests) had=$(stored)
    /usr/bin/time -o usage -f '%e s, %M KiB of memory' "${@:2}" > /dev/null
    echo "$1: $(< usage), $(($(requests) - asked)) requests, $(($(stored) - had)) bytes stored"
}

begin() {
    mkdir -p minio/bucket
    MINIO_ROOT_USER=password MINIO_ROOT_PASSWORD=password MINIO_PROMETHEUS_AUTH_TYPE=public MINIO_UPDATE=off \
        minio server --quiet --address $host:9000 --certs-dir certs minio > /dev/null 2>&1 &
    local_cluster 2 && mounts mount
    mooseng key key > /dev/null && mooseng export create copy --volume / --send > /dev/null
    soon "restic init"
}

# both WHAT: makes the next copy with each program. restic always sees the same path, so that it finds its last backup.
both() {
    mooseng snapshot delete / now > /dev/null 2>&1 || true
    mooseng snapshot create / now > /dev/null
    measure "$1, mooseng" mooseng send copy.credential "${store[@]}"
    measure "$1, restic" restic backup --no-scan --ignore-inode mount/.snapshots/now
}

# Files of 1,000 random bytes, a thousand in each directory.
small() {
    local dirs=$((${FILES:-1000000} / 1000)) n
    begin
    for n in $(seq $dirs); do mkdir mount/$n && head -c 1000000 /dev/urandom | split -a 3 -d -b 1000 - mount/$n/; done
    both "first copy"
    for round in $(seq "${RUNS:-3}"); do
        for n in $(seq 10); do head -c 1000 /dev/urandom > mount/$((RANDOM % dirs + 1))/$((100 + round * 10 + n)); done
        both "ten files"
    done
    measure "restore, mooseng" mooseng receive "${store[@]}" back
    measure "restore, restic" restic restore latest --target back2
}

large() {
    begin
    head -c "${GIB:-3}G" /dev/urandom > mount/image
    both "first copy"
    for _ in $(seq "${RUNS:-3}"); do
        head -c 4096 /dev/urandom | dd of=mount/image bs=4096 seek=$RANDOM conv=notrunc status=none
        both "4 KiB"
    done
    measure "restore, mooseng" mooseng receive "${store[@]}" back
    measure "restore, restic" restic restore latest --target back2
    cmp mount/image back/image
}

"${1:?name small or large}"

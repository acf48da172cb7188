# The commands of README.md and docs/OPERATIONS.md at commit f1efcb4, for released.rs. $1 has the programs.
set -eux
mount -t tmpfs none /run
mkdir /run/bin
mount --bind "$1" /run/bin
for dir in /tmp /mnt /var/lib; do mount -t tmpfs none $dir; done
export PATH=/run/bin:$PATH HOME=/run/home MOOSENG_LOG__LEVEL=warn MOOSENG_LIMITS__SERVER_DEAD_MS=4000
unset XDG_CONFIG_HOME XDG_DATA_HOME
cd /run
mkdir /mnt/moose
echo text > README.md

# Starts a line as on a machine with disks of its own.
machine() {
    unshare --mount bash -ec "mount -t tmpfs none /var/lib; mount -t tmpfs none /srv; mkdir /srv/disk{1,2}; $1" &
}
soon() {
    until eval "$1" > /dev/null 2>&1; do sleep 0.2; done
}

mooseng dev --mount /tmp/moose -- sh -c 'cp README.md /tmp/moose && ls -l /tmp/moose'
mooseng dev --mount /tmp/moose -- mooseng status

mooseng init --data /var/lib/mooseng
mooseng-master --data /var/lib/mooseng --listen 10.0.0.1:9420 &
machine 'mooseng-master --data /var/lib/mooseng --listen 10.0.0.2:9420 --join 10.0.0.1:9420'
mooseng --masters 10.0.0.1:9420 master add 10.0.0.2:9420
machine 'mooseng-master --data /var/lib/mooseng --listen 10.0.0.3:9420 --join 10.0.0.1:9420'
mooseng --masters 10.0.0.1:9420 master add 10.0.0.3:9420
mooseng --masters 10.0.0.1:9420 master list
for host in 4 5 6 7 8 9 10; do
    machine "mkdir /srv/disk1/mooseng /srv/disk2/mooseng
        exec mooseng-chunkserver --data /srv/disk1/mooseng,/srv/disk2/mooseng --listen 10.0.0.$host:9422 \
            --masters 10.0.0.1:9420,10.0.0.2:9420,10.0.0.3:9420 --labels rack=r1"
    if [ $host = 6 ]; then s3=$!; fi
    soon "mooseng --masters 10.0.0.1:9420 chunkserver list | grep 10.0.0.$host:"
done
mooseng-mount 10.0.0.1:9420,10.0.0.2:9420,10.0.0.3:9420 /mnt/moose
mooseng --masters 10.0.0.1:9420 status

export MOOSENG_CLUSTER__MASTERS=10.0.0.1:9420,10.0.0.2:9420,10.0.0.3:9420
mooseng status --json
mooseng chunkserver drain s3
mooseng chunkserver drain s3 --cancel
mooseng chunkserver drain s3
mooseng chunkserver list
kill $s3
mooseng master remove m2
mkdir /mnt/moose/archive /mnt/moose/some
mooseng class create ec 4+2
mooseng class set /mnt/moose/archive ec
mooseng class set /mnt/moose/archive 4+2
seq 200000 | tee /mnt/moose/archive/file > /mnt/moose/some/file
mooseng file info /mnt/moose/some/file
mooseng file info /mnt/moose/archive/file | grep 4+2
mooseng bench /mnt/moose --against /tmp --json --rounds 1 --size-mib 2 --files 20 --accesses 20 --tree-files 20 > /dev/null
soon 'mooseng chunkserver remove s3'
mooseng umount /mnt/moose
mooseng-mount 10.0.0.1:9420,10.0.0.2:9420,10.0.0.3:9420 /mnt/moose -o noallow_other
cmp /mnt/moose/archive/file /mnt/moose/some/file
mooseng umount /mnt/moose --lazy

#!/usr/bin/env python3
"""Compares the ways in which a chunkserver could send a file of 512 MiB over TCP in clear, and write one. Prints the
medians of three rounds: MB/s, and this process's seconds of processor time for each GB. The argument is a directory."""
import fcntl, mmap, os, socket, statistics, sys, tempfile, time

PIECE, SIZE = 1 << 20, 512 << 20
buffer = mmap.mmap(-1, PIECE)
buffer.write(os.urandom(PIECE))
pipe_out, pipe_in = os.pipe()
fcntl.fcntl(pipe_in, fcntl.F_SETPIPE_SZ, PIECE)


def mapped(file, peer, at):
    with mmap.mmap(file, PIECE, mmap.MAP_SHARED | mmap.MAP_POPULATE, mmap.PROT_READ, offset=at) as piece:
        peer.sendall(piece)


def copied(file, peer, at):
    os.preadv(file, [buffer], at)
    peer.sendall(buffer)


def repeat(step):
    done = 0
    while done < PIECE:
        done += step(done)


def sendfile(file, peer, at):
    repeat(lambda done: os.sendfile(peer.fileno(), file, at + done, PIECE - done))


def splice(file, peer, at):
    repeat(lambda done: os.splice(file, pipe_in, PIECE - done, at + done))
    repeat(lambda done: os.splice(pipe_out, peer.fileno(), PIECE - done))


def written(file, _, at):
    os.pwritev(file, [buffer], at)


def measure(name, way, flags, peer):
    file = os.open(name, flags)
    began, used = time.monotonic(), time.process_time()
    for at in range(0, SIZE, PIECE):
        way(file, peer, at)
    os.fdatasync(file)
    os.close(file)
    return SIZE / 1e6 / (time.monotonic() - began), (time.process_time() - used) * 1e9 / SIZE


listener = socket.create_server(("127.0.0.1", 0))
if os.fork() == 0:
    reader, _ = listener.accept()
    into = bytearray(PIECE)
    while reader.recv_into(into):
        pass
    os._exit(0)
peer, found = socket.create_connection(listener.getsockname()), {}
WRITES = {"pwritev": 0, "direct I/O": os.O_DIRECT}
READS = {"mmap": (mapped, 0), "pread": (copied, 0), "sendfile": (sendfile, 0), "splice": (splice, 0), "direct I/O": (copied, os.O_DIRECT)}
with tempfile.NamedTemporaryFile(dir=sys.argv[1]) as file:
    for _ in range(3):
        for title, flags in WRITES.items():
            found.setdefault(f"written, {title}", []).append(measure(file.name, written, os.O_WRONLY | os.O_TRUNC | flags, peer))
        for title, (way, flags) in READS.items():
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
            for cache in "cold", "warm":
                found.setdefault(f"sent {cache}, {title}", []).append(measure(file.name, way, flags, peer))
for title, rounds in sorted(found.items()):
    print("{:24} {:6.0f} {:5.2f}".format(title, *map(statistics.median, zip(*rounds))))

"""The programs of loads.sh. The first argument names a function below."""
import multiprocessing, os, random, signal, sys, time

PER_DIR = 1000


def timed(call, *arguments):
    began = time.monotonic()
    call(*arguments)
    return time.monotonic() - began


def path(root, number):
    return f"{root}/{number // PER_DIR}/{number}"


def create_dir(job):
    """Returns the seconds that the slowest file took."""
    root, first = job
    os.mkdir(f"{root}/{first // PER_DIR}")
    count = int(os.environ.get("FILES", 10_000_000))
    is_empty = count // 10 <= first < count - count // 10 and "FULL" not in os.environ
    data = b"" if is_empty else os.urandom(5000)

    def one(number):
        file = os.open(path(root, number), os.O_CREAT | os.O_WRONLY)
        os.write(file, data)
        os.close(file)

    return max(timed(one, number) for number in range(first, first + PER_DIR))


def create(root, first, end):
    began, jobs = time.monotonic(), [(root, at) for at in range(int(first), int(end), PER_DIR)]
    with multiprocessing.Pool(4) as pool:
        slowest = max(pool.imap_unordered(create_dir, jobs))
    rate = len(jobs) * PER_DIR / (time.monotonic() - began)
    print(f"up to {end} files: {rate:.0f} a second, the slowest in {slowest:.2f} s")


def stat(root, count, master):
    """A path takes two lookups while the mount does not know its directory."""
    def reads():
        device = os.stat(".").st_dev
        return int(open(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat").read().split()[0])

    def read_bytes():
        return open(f"/proc/{master}/io").read().split("read_bytes:")[1].split()[0]

    # The first search of a new leader's mover reads the references of chunks.
    seen = None
    while seen != (seen := read_bytes()):
        time.sleep(8)
    numbers, known = random.sample(range(int(count)), 4000), set()
    for name, some in ("first", numbers[:2000]), ("next", numbers[2000:]):
        new = {number // PER_DIR for number in some} - known
        before, times = reads(), [timed(os.stat, path(root, number)) for number in some]
        known, used = known | new, reads() - before
        print(f"the {name} 2000 cold paths among {count}: {len(times) / sum(times):.0f} a second, {used / len(some):.2f}",
              f"reads of the disk for each, {used / (len(some) + len(new)):.2f} for each new name in them")


def names(directory):
    began, count = time.monotonic(), len(os.listdir(directory))
    print(f"{count / (time.monotonic() - began):.0f} names a second")


def calls(root, seconds, master):
    """Syncs a few bytes again and again. They stay with the masters."""
    def used():
        return sum(map(int, open(f"/proc/{master}/stat").read().split()[13:15])) / os.sysconf("SC_CLK_TCK")

    file, end, before, times = os.open(f"{root}/small", os.O_CREAT | os.O_WRONLY | os.O_SYNC), time.monotonic() + int(seconds), used(), []
    while time.monotonic() < end:
        times.append(timed(os.pwrite, file, b"x", 0))
        time.sleep(0.01)
    print(f"the slowest of {len(times)} calls took {max(times):.3f} s; the master used {used() - before:.2f} s of a core")


def stream(way, file, server):
    """Writes or reads 512 MiB, and stops the process `server` after a quarter."""
    file, data, times = os.open(file, os.O_CREAT | os.O_RDWR), os.urandom(1 << 20), []
    for mib in range(512):
        if mib == 128:
            os.kill(int(server), signal.SIGSTOP)
        times.append(timed(os.write, file, data) if way == "write" else timed(os.read, file, 1 << 20))
    times.append(timed(os.fsync, file))
    print(f"{way}: {sum(times):.1f} s, the slowest call {max(times):.2f} s")


globals()[sys.argv[1]](*sys.argv[2:])

"""Makes, changes and lists trees for the trials of `mooseng import`, with which it shares no code. Needs root."""
import mmap, os, random, socket, stat, struct, sys, time, zlib
from pathlib import Path

ACLS = ["system.posix_acl_access", "system.posix_acl_default"]


def small(top, count):
    os.makedirs(top)
    for number in range(int(count)):
        Path(top, str(number)).write_bytes(os.urandom(random.randrange(20_000)))


def make(top, count):
    for name in ["a", "a/b", "c"]:
        small(f"{top}/{name}", int(count) // 3)
    os.chdir(top)
    os.mkdir(".snapshots")
    for name in [b"first", b"\xff\xfe", b"-r", b"two:\nlines", b"x" * 255, b".snapshots/real", b"setuid"]:
        Path(os.fsdecode(name)).write_bytes(os.urandom(70_000))
    with open("sparse", "wb") as file:
        file.write(b"a"), file.seek(140 << 20), file.write(b"b"), file.truncate(141 << 20)
    os.link("first", "a/second"), os.link("first", "c/third"), os.symlink(b"../\xff//", "link"), os.symlink("a", "to a")
    os.mkfifo("pipe"), os.mknod("device", stat.S_IFCHR | 0o640, os.makedev(1, 3)), socket.socket(socket.AF_UNIX).bind("socket")
    entries = [(1, 7, -1), (2, 5, 1234), (4, 4, -1), (16, 5, -1), (32, 0, -1)]
    for name, acl in [("first", 0), ("-r", 0), ("a", 0), ("a", 1)]:
        os.setxattr(name, ACLS[acl], struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *it) for it in entries))
    os.setxattr("first", "user.note", b"\0\1"), os.setxattr("c", "trusted.empty", b""), os.setxattr("setuid", "user.alone", b"1")
    for name in ["setuid", "link", "c"]:
        os.lchown(name, 1234, 4321), os.utime(name, (10**9, 10**9), follow_symlinks=False)
    os.chmod("setuid", 0o6711), os.chmod("c", 0o2550)


def change(top):
    """Rewrites files with the same size, and makes, links, renames and removes others, until a signal."""
    os.chdir(top)
    rewrite = lambda name, _: os.close([fd := os.open(name, os.O_WRONLY), os.write(fd, os.urandom(8))][0])
    create = lambda name, _: Path(name).write_bytes(os.urandom(9_000))
    while not time.sleep(0.02):
        names = [f"{random.choice(['a', 'a/b', 'c'])}/{random.randrange(12)}" for _ in range(2)]
        try:
            random.choice([rewrite, rewrite, rewrite, create, os.rename, os.link, lambda name, _: os.remove(name)])(*names)
        except (FileExistsError, FileNotFoundError):
            pass


def mapped(*paths):
    """Writes through mappings now, and again after a line of input. The second write leaves the times alone."""
    maps = [mmap.mmap(os.open(path, os.O_RDWR), 0) for path in paths]
    for word in b"first", b"later":
        for it in maps:
            it[:5] = word
        print(flush=True), sys.stdin.readline()


def attribute(path, name):
    try:
        value = os.getxattr(path, name, follow_symlinks=False)
    except OSError:
        return None
    return [it if it[0] in (2, 8) else it[:2] for it in struct.iter_unpack("<HHi", value[4:])] if name in ACLS else value


def listing(top):
    os.chdir(top)
    first_names = {}
    for path in sorted(f"{above}/{name}" for above, dirs, files in os.walk(".") for name in dirs + files) + ["."]:
        it = os.lstat(path)
        content = (it.st_size, zlib.crc32(Path(path).read_bytes())) if stat.S_ISREG(it.st_mode) else os.path.islink(path) and os.readlink(path)
        names = sorted({*ACLS, *os.listxattr(path, follow_symlinks=False)} - {"user.mooseng.moved"})
        shown = path, first_names.setdefault(it.st_ino, path), oct(it.st_mode), it.st_uid, it.st_gid, it.st_rdev, it.st_mtime_ns
        print(ascii([*shown, content, [(name, attribute(path, name)) for name in names]]))


{"small": small, "make": make, "change": change, "map": mapped, "list": listing}[sys.argv[1]](*sys.argv[2:])

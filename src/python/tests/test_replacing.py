"""`pipe_file`, `put_file` and transactions replace a file in one step."""

import errno
import gzip
import os
import random
import stat
import struct
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import fsspec
import pytest
from conftest import Cluster, Export, new_export, start

Replace = Callable[[Any, str, bytes], None]
ACL = "system.posix_acl_access"
as_root = pytest.mark.skipif(os.getuid() != 0, reason="only root can give files away")


def acl_for(user: int) -> bytes:
    """The owner may read and write, and this user may read."""
    entries = [(1, 6, -1), (2, 4, user), (4, 0, -1), (16, 4, -1), (32, 0, -1)]
    return struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *entry) for entry in entries)


@pytest.fixture(params=["pipe", "put", "transaction"])
def replace(request: pytest.FixtureRequest, tmp_path: Path) -> Replace:
    def replace(fs: Any, path: str, data: bytes) -> None:
        if request.param == "pipe":
            fs.pipe_file(path, data)
        elif request.param == "put":
            (tmp_path / "local").write_bytes(data)
            fs.put_file(tmp_path / "local", path)
        else:
            with fs.transaction, fs.open(path, "wb") as file:
                file.write(data)

    return replace


@as_root
def test_the_new_file_keeps_all_but_the_bytes(
    fs: Any, cluster: Cluster, urls: Export, replace: Replace
) -> None:
    path = urls.mount / "f"
    path.write_bytes(b"old")
    os.chown(path, 1234, 5678)
    os.setxattr(path, ACL, acl_for(42))
    os.setxattr(path, "user.k", b"v")
    (urls.mount / "link").symlink_to("f")
    cluster.admin("class", "create", "single", "1+0")
    cluster.admin("class", "set", path, "single")
    before = path.stat()

    with open(path, "rb") as through_mount, fs.open("f") as through_package:
        replace(fs, "link", b"new")
        assert through_mount.read() == through_package.read() == b"old"
    after = path.stat()
    assert (path.read_bytes(), (urls.mount / "link").is_symlink()) == (b"new", True)
    assert (after.st_mode, after.st_uid, after.st_gid) == (before.st_mode, 1234, 5678)
    assert (os.getxattr(path, ACL), os.getxattr(path, "user.k")) == (acl_for(42), b"v")
    assert "single" in str(cluster.admin("class", "get", path))


def test_a_file_without_an_acl_inherits_none(fs: Any, urls: Export, replace: Replace) -> None:
    fs.pipe("f", b"old")
    os.setxattr(urls.mount, "system.posix_acl_default", acl_for(42))
    mode = fs.info("f")["mode"]
    for name in "f", "new":
        replace(fs, name, b"new")
    assert (os.listxattr(urls.mount / "f"), fs.info("f")["mode"]) == ([], mode)
    assert os.listxattr(urls.mount / "new") == [ACL]


def test_hard_links_get_the_new_bytes(fs: Any, replace: Replace) -> None:
    fs.pipe("f", random.randbytes(300_000))
    fs.files.link("f", "other")
    for size in 100_001, 500_000, 0:
        data = random.randbytes(size)
        replace(fs, "f", data)
        assert fs.cat("other") == data


@as_root
def test_a_user_writes_in_place_what_it_cannot_replace(cluster: Cluster, replace: Replace) -> None:
    export = new_export(cluster, "--all-as", "1000:1000")
    fs = fsspec.filesystem("mooseng", credential=export.credential)
    (export.mount / "closed").mkdir()
    export.mount.chmod(0o777)
    for name, owner, mode in ("foreign", 7, 0o666), ("closed/f", 1000, 0o644), ("ro", 1000, 0o444):
        (export.mount / name).write_bytes(b"old")
        os.chown(export.mount / name, owner, owner)
        (export.mount / name).chmod(mode)

    replace(fs, "foreign", b"new")
    fs.pipe("closed/f", b"new")
    with pytest.raises(PermissionError):
        replace(fs, "ro", b"new")
    assert [fs.cat(name) for name in ("foreign", "closed/f", "ro")] == [b"new", b"new", b"old"]
    assert (fs.info("foreign")["uid"], stat.S_IMODE(fs.info("foreign")["mode"])) == (7, 0o666)


def test_a_full_quota_keeps_the_old_file(
    fs: Any, cluster: Cluster, urls: Export, replace: Replace
) -> None:
    fs.pipe("f", b"old")
    cluster.admin("quota", f"/{urls.name}", "--bytes", "1M")
    with pytest.raises(OSError) as caught:
        replace(fs, "f", random.randbytes(3 << 20))
    assert caught.value.errno == errno.EDQUOT
    assert (fs.cat("f"), os.listdir(urls.mount)) == (b"old", ["f"])
    fs.files.sync()


def test_an_ignored_error_commits_no_damaged_file(fs: Any, cluster: Cluster, urls: Export) -> None:
    fs.pipe("f", b"old")
    cluster.admin("quota", f"/{urls.name}", "--bytes", "1M")
    with pytest.raises(OSError), fs.transaction:  # noqa: SIM117
        with pytest.raises(OSError), fs.open("f", "wb") as file:
            file.write(random.randbytes(3 << 20))
    assert fs.cat("f") == b"old"


def test_a_killed_writer_leaves_whole_files_and_nothing_else(urls: Export) -> None:
    program = """import itertools, threading
def write(name):
    for n in itertools.count():
        fs.pipe(name, bytes([n % 256]) * 100_000)
        n or os.write(1, b"w\\n")
for name in "abcd":
    threading.Thread(target=write, args=[name]).start()"""
    writers = [start(program) for _ in range(4)]
    for writer in writers:
        assert writer.stdout and [writer.stdout.readline() for _ in "abcd"] == ["w\n"] * 4
    for writer in writers:
        time.sleep(random.random() / 10)
        writer.kill()
        writer.communicate()
        assert sorted(os.listdir(urls.mount)) == list("abcd")
        for name in "abcd":
            data = (urls.mount / name).read_bytes()
            assert data == data[:1] * 100_000 != b""


def test_drafts_have_no_name(fs: Any, urls: Export) -> None:
    (urls.mount / ".mooseng-draft-of-an-older-version").touch()
    with fs.transaction:
        fs.pipe("f", b"new")
        assert len(os.listdir(urls.mount)) == 1
    assert fs.glob("*") == fs.ls("/") == ["/f"]


def test_create_has_one_winner(urls: Export, tmp_path: Path) -> None:
    # Different options give each racer a session of its own.
    racers = [fsspec.filesystem("mooseng", cached_inodes=1000 + nth) for nth in range(4)]

    def wins(nth: int, name: str) -> bool:
        try:
            racers[nth].put_file(tmp_path / str(nth), name, mode="create")
        except FileExistsError:
            return False
        return True

    for nth, racer in enumerate(racers):
        (tmp_path / str(nth)).write_text(str(nth))
        racer.ls("/")
    with ThreadPoolExecutor(4) as pool:
        for name in map(str, range(30)):
            won = list(pool.map(wins, range(4), [name] * 4))
            assert sum(won) == 1 and (urls.mount / name).read_text() == str(won.index(True))


def test_put_file_compresses(fs: Any, tmp_path: Path) -> None:
    (tmp_path / "f").write_bytes(b"text")
    fs.put_file(tmp_path / "f", "d/f.gz", compression="infer")
    assert gzip.decompress(fs.cat("d/f.gz")) == b"text"

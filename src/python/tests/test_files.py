"""`mooseng.Filesystem` and its files, beside a mount."""

import array
import errno
import io
import os
import pickle
import random
import signal
import stat
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
from conftest import Cluster, Export

import mooseng


def outcome(call: Callable[..., Any], *arguments: Any) -> Any:
    try:
        return call(*arguments)
    except (OSError, ValueError) as error:
        return type(error), getattr(error, "errno", None)


@pytest.mark.parametrize("buffering", [0, -1, 7])
@pytest.mark.parametrize("mode", ["rb", "wb", "ab", "r+b", "w+b", "a+b"])
def test_a_file_behaves_like_a_local_one(
    files: mooseng.Filesystem, export: Export, tmp_path: Path, mode: str, buffering: int
) -> None:
    draw = random.Random(f"{mode} {buffering}")
    first = draw.randbytes(50_000)
    (tmp_path / "f").write_bytes(first)
    (export.mount / "f").write_bytes(first)
    with files.open("f", mode, buffering) as ours, open(tmp_path / "f", mode, buffering) as right:
        for step in range(300):
            length = draw.choice([0, 1, 100, 5000, 70_000])
            name, *arguments = draw.choice(
                [
                    ("read", length),
                    ("read",),
                    ("readline", 200),
                    ("write", draw.randbytes(length)),
                    ("seek", length),
                    ("seek", -length, os.SEEK_END),
                    ("tell",),
                    ("truncate", length),
                ]
            )
            found, wanted = (outcome(getattr(one, name), *arguments) for one in (ours, right))
            assert found == wanted, (step, name)
            # Python's own buffer shows wrong positions and bytes until it has appended.
            if "a" in mode:
                right.flush()
    assert (export.mount / "f").read_bytes() == (tmp_path / "f").read_bytes()


def test_text_and_odd_names_arrive(files: mooseng.Filesystem, export: Export) -> None:
    name = os.fsdecode(b"gr\xfc\xdf \n?#")
    with files.open(Path(name), "x", encoding="utf-8", newline="\r\n") as file:
        print("größer", file=file)
    assert (export.mount / name).read_bytes() == "größer\r\n".encode()
    assert list(files.open(os.fsencode(name), encoding="utf-8")) == ["größer\n"]
    assert files.listdir() == [name]


def test_long_buffers_of_any_type_are_whole(files: mooseng.Filesystem) -> None:
    numbers = array.array("q", random.randbytes(9 << 20))
    assert files.write_bytes("f", numbers) == 9 << 20
    found = array.array("q", bytes(10 << 20))
    with files.open("f", "rb", 0) as file:
        assert file.readinto(found) == 9 << 20
        assert file.pread(1 << 60, 8) == numbers[1:].tobytes()
    assert found[: len(numbers)] == numbers
    with pytest.raises(TypeError):
        files.write_bytes("f", "text")
    assert files.stat("f").st_size == 9 << 20


def test_names_and_attributes_equal_the_mount_s(files: mooseng.Filesystem, export: Export) -> None:
    files.makedirs("/a/b")
    files.write_bytes("/a/b/f", b"12345")
    files.chmod("/a/b/f", 0o640)
    files.link("/a/b/f", "/a/hard")
    files.symlink("b/f", "/a/soft")
    files.copyfile("/a/soft", "/a/copy")
    files.rename("/a/copy", "/a/moved")
    files.touch("/a/empty")
    listed = files.listdir_stat("/a")
    assert sorted(listed) == ["b", "empty", "hard", "moved", "soft"]
    for name, found in listed.items():
        right = (export.mount / "a" / name).lstat()
        for field in "st_mode", "st_ino", "st_nlink", "st_uid", "st_size", "st_mtime_ns":
            assert getattr(found, field) == getattr(right, field), (name, field)
    assert files.readlink("/a/soft") == "b/f"
    assert stat.S_IMODE(files.stat("/a/soft").st_mode) == 0o640
    files.remove("/a/hard")
    files.rmtree("/a")
    assert not files.exists("/a") and not (export.mount / "a").exists()


def test_errors_have_errno_and_paths(files: mooseng.Filesystem) -> None:
    files.makedirs("d/e")
    for call, code, paths in [
        (files.open, errno.ENOENT, ["none"]),
        (files.read_bytes, errno.EISDIR, ["d"]),
        (files.makedirs, errno.EEXIST, ["d"]),
        (files.rmdir, errno.ENOTEMPTY, ["d"]),
        (files.stat, errno.ENAMETOOLONG, ["x" * 300]),
        (files.rename, errno.EINVAL, ["d", "d/e/f"]),
    ]:
        with pytest.raises(OSError) as caught:
            call(*paths)
        right = OSError(code, os.strerror(code), paths[0], None, *paths[1:])
        assert (type(caught.value), str(caught.value)) == (type(right), str(right))


def test_close_reports_a_full_quota(
    files: mooseng.Filesystem, cluster: Cluster, export: Export
) -> None:
    cluster.admin("quota", f"/{export.name}", "--bytes", "1M")
    with pytest.raises(OSError) as caught:
        files.write_bytes("f", random.randbytes(3 << 20))
    assert (caught.value.errno, caught.value.filename) == (errno.EDQUOT, "f")


def test_bad_credentials_are_named(
    export: Export, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("MOOSENG_CREDENTIAL", raising=False)
    with pytest.raises(ValueError, match="MOOSENG_CREDENTIAL"):
        mooseng.connect()
    with pytest.raises(FileNotFoundError, match=r"none.*export create"):
        mooseng.connect(tmp_path / "none")
    (tmp_path / "text").write_text("text")
    with pytest.raises(OSError, match=r"text.*copy the file again"):
        mooseng.connect(tmp_path / "text")
    export.credential.chmod(0o644)
    with pytest.raises(OSError, match="chmod 600"):
        mooseng.connect(export.credential)


def test_many_slices_come_in_order(files: mooseng.Filesystem, export: Export) -> None:
    data = random.randbytes(200_000)
    (export.mount / "f").write_bytes(data)
    ends = [None, 0, 5, -5, 70_000, 10**12, -(10**12)]
    slices = [(start, end) for start in ends for end in ends] * 3
    assert files.read_many(("f", *one) for one in slices) == [data[a:b] for a, b in slices]
    whole, missing = files.read_many(["f", "none"], return_errors=True)
    assert whole == data and isinstance(missing, FileNotFoundError)
    with pytest.raises(FileNotFoundError, match="none"):
        files.read_many(["f", "none"])


def test_threads_share_a_file(files: mooseng.Filesystem) -> None:
    blocks = [random.randbytes(100_000) for _ in range(64)]
    with files.open("f", "w+b", 0) as file, ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda nth: file.pwrite(blocks[nth], nth * 100_000), range(64)))
        file.sync()
        assert list(pool.map(lambda nth: file.pread(100_000, nth * 100_000), range(64))) == blocks


def test_threads_read_each_record_once(files: mooseng.Filesystem) -> None:
    records = [b"%7d\n" % number for number in range(5000)]
    files.write_bytes("f", b"".join(records))
    with files.open("f", "r+b") as file, ThreadPoolExecutor(4) as pool:
        parts = pool.map(lambda _: list(iter(lambda: file.read(8), b"")), range(4))
        assert sorted(record for part in parts for record in part) == records


def test_a_change_on_the_mount_shows_at_once(files: mooseng.Filesystem, export: Export) -> None:
    for number in range(20):
        assert not files.exists(str(number))
        for name in str(number), "same":
            with open(export.mount / name, "wb") as file:
                file.write(bytes([number]) * number)
            assert files.read_bytes(name) == bytes([number]) * number
        assert len(files.listdir()) == number + 2


def test_a_pickle_has_no_key(files: mooseng.Filesystem, export: Export) -> None:
    files.write_bytes("f", b"x")
    pickled = pickle.dumps(files)
    assert not any(line in pickled for line in export.credential.read_bytes().split(b"\n") if line)
    assert len(pickled) < 400
    with pickle.loads(pickled) as copy:
        assert copy.read_bytes("f") == b"x"


def test_close_closes_the_files(files: mooseng.Filesystem, export: Export) -> None:
    file = files.open("f", "w")
    file.write("buffered")
    files.close()
    assert file.closed and (export.mount / "f").read_text() == "buffered"
    with pytest.raises(ValueError, match="closed"):
        files.listdir()
    with pytest.raises(io.UnsupportedOperation):
        file.fileno()


def test_other_threads_run_during_a_call_and_ctrl_c_ends_it(
    files: mooseng.Filesystem, cluster: Cluster
) -> None:
    def press() -> None:
        time.sleep(0.5)
        os.kill(os.getpid(), signal.SIGINT)

    handler = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        with cluster.stopped(), pytest.raises(KeyboardInterrupt):
            threading.Thread(target=press).start()
            files.mkdir("waits")
    finally:
        signal.signal(signal.SIGINT, handler)
    files.mkdir("next")
    assert "next" in files.listdir()

"""fsspec's own tests for back ends, and what this back end adds."""

import contextlib
import errno
import os
import pickle
import random
from typing import Any

import fsspec
import pytest
from conftest import Cluster, Export
from fsspec.tests import abstract


class Fixtures(abstract.AbstractFixtures):
    @pytest.fixture
    def fs(self, urls: Export) -> Any:
        return fsspec.filesystem("mooseng")

    @pytest.fixture
    def fs_path(self) -> str:
        return "/top"

    @pytest.fixture(autouse=True)
    def top(self, fs: Any, fs_path: str) -> None:
        fs.mkdir(fs_path)


class TestCopy(abstract.AbstractCopyTests, Fixtures):
    pass


class TestGet(abstract.AbstractGetTests, Fixtures):
    pass


class TestPut(abstract.AbstractPutTests, Fixtures):
    pass


class TestPipe(abstract.AbstractPipeTests, Fixtures):
    pass


class TestOpen(abstract.AbstractOpenTests, Fixtures):
    pass


def test_mv_renames(fs: Any) -> None:
    fs.pipe({"tree/a": b"a", "tree/b[1]": b"b", "tree/c": b"c"})
    inode = fs.info("tree/a")["ino"]
    fs.mv("mooseng://tree", "mooseng://new/tree", recursive=True)
    fs.mv("new/tree/b[1]", "new")
    fs.mv("new/tree/*", "last/")
    assert fs.find("/") == ["/last/a", "/last/c", "/new/b[1]"]
    assert fs.info("last/a")["ino"] == inode
    with pytest.raises(FileNotFoundError):
        fs.mv("none", "nowhere/none")
    assert not fs.exists("nowhere")


TREE = {"s/a.csv": b"a", "s/p/b.csv": b"b", "d/b.csv": b"other", "d/p/c.csv": b"c"}


@pytest.mark.parametrize(
    ("source", "target", "moved"),
    [
        ("s/**/*.csv", "d/", ["d/a.csv", "d/p/b.csv"]),
        ("s/*", "d/", ["d/a.csv", "d/p/b.csv"]),
        ("s/**", "n/", ["n/a.csv", "n/p/b.csv"]),
        ("s/**", "/", ["a.csv", "p/b.csv"]),
        ("s/", "n/", ["n/a.csv", "n/p/b.csv"]),
        ("s", "n/", ["n/s/a.csv", "n/s/p/b.csv"]),
        ("s/p*", "n/", ["s/a.csv", "n/p/b.csv"]),
        ("s/p", "d", ["s/a.csv", "d/p/b.csv"]),
    ],
)
def test_mv_keeps_the_tree(fs: Any, source: str, target: str, moved: list[str]) -> None:
    fs.pipe(TREE)
    fs.mv(source, target, True)
    right = {moved[0]: b"a", moved[1]: b"b", "d/b.csv": b"other", "d/p/c.csv": b"c"}
    assert fs.cat(fs.find("/")) == {f"/{path}": data for path, data in right.items()}


def test_mv_replaces_none_of_its_sources(fs: Any) -> None:
    tree = {"/s/b": b"1", "/s/p/b": b"2", "/a/a/x": b"3", "/a/a/a/x": b"4"}
    fs.pipe(tree)
    with pytest.raises(ValueError, match="one name"):
        fs.mv("s/**/b", "s/p/")
    with pytest.raises(OSError):
        fs.mv("a/a", "/")
    assert fs.cat(fs.find("/")) == tree


def test_mv_enters_another_volume(fs: Any, cluster: Cluster, urls: Export) -> None:
    cluster.admin("volume", "create", f"/{urls.name}/inner")
    fs.pipe(TREE)
    fs.files.symlink("a.csv", "s/link")
    os.setxattr(urls.mount / "s/a.csv", "user.k", b"v")
    fs.chmod("s/a.csv", 0o640)
    before = fs.info("s/a.csv")

    fs.mv("s", "inner")
    fs.mv("d/b.csv", "inner/x")
    after = fs.info("inner/s/a.csv")
    assert (after["mode"], after["mtime"]) == (before["mode"], before["mtime"])
    assert os.getxattr(urls.mount / "inner/s/a.csv", "user.k") == b"v"
    assert fs.files.readlink("inner/s/link") == "a.csv"
    assert (fs.cat("inner/s/p/b.csv"), fs.cat("inner/x")) == (b"b", b"other")
    assert not fs.exists("s") and not fs.exists("d/b.csv")

    fs.mv("d/p/c.csv", "inner/s/link")
    assert (fs.cat("inner/s/link"), fs.cat("inner/s/a.csv")) == (b"c", b"a")


def test_mv_to_another_volume_keeps_owners_links_and_holes(
    fs: Any, cluster: Cluster, urls: Export
) -> None:
    cluster.admin("volume", "create", f"/{urls.name}/inner")
    fs.pipe("s/program", b"code")
    fs.files.link("s/program", "s/link")
    os.chown(urls.mount / "s/program", 1234, 1234)
    fs.chmod("s/program", 0o4755)
    fs.touch("s/sparse")
    os.truncate(urls.mount / "s/sparse", 64 << 20)

    fs.mv("s", "inner")
    program, sparse = (os.stat(urls.mount / "inner/s" / name) for name in ("program", "sparse"))
    assert (program.st_uid, program.st_gid, program.st_nlink) == (1234, 1234, 2)
    assert (program.st_mode, sparse.st_size, sparse.st_blocks) == (0o104755, 64 << 20, 0)


def test_a_failed_mv_exposes_nothing(fs: Any, cluster: Cluster, urls: Export) -> None:
    cluster.admin("volume", "create", f"/{urls.name}/inner")
    fs.pipe("s/secret", b"secret")
    os.mkfifo(urls.mount / "s/uncopyable")
    fs.chmod("s", 0o700)
    with pytest.raises(OSError):
        fs.mv("s", "inner")
    assert fs.info("inner/s")["mode"] & 0o777 == 0o700


def test_rm_keeps_what_lies_below_maxdepth(fs: Any) -> None:
    fs.pipe(TREE)
    fs.rm("s", recursive=True, maxdepth=1)
    fs.rm("d/*", recursive=True, maxdepth=1)
    assert fs.find("/") == ["/d/p/c.csv", "/s/p/b.csv"]
    fs.rm(["s", "d/p"], recursive=True, maxdepth=2)
    assert fs.find("/", withdirs=True) == ["/", "/d"]


def test_created_outlasts_a_write(fs: Any) -> None:
    fs.touch("f")
    created = fs.created("f")
    with fs.open("f", "ab") as file:
        file.write(b"later")
    assert created == fs.created("f") < fs.modified("f")


def test_cp_clones(fs: Any, cluster: Cluster) -> None:
    def stored() -> int:
        total = 0
        for path in (cluster.work / "data").rglob("*.dat"):
            # The chunkservers are deleting the garbage of earlier tests.
            with contextlib.suppress(FileNotFoundError):
                total += path.stat().st_size
        return total

    data = random.randbytes(32 << 20)
    fs.pipe("a", data)
    before = stored()
    fs.cp("a", "b")
    assert before > len(data) and stored() - before < len(data) // 2
    assert fs.cat("b") == data


def test_many_files_and_ranges(fs: Any) -> None:
    fs.pipe({"d/a": b"0123", "d/b": b"4567"})
    assert fs.cat("d/*") == fs.cat("d", recursive=True) == {"/d/a": b"0123", "/d/b": b"4567"}
    assert fs.cat(["d/a", "none"], on_error="omit") == {"/d/a": b"0123"}
    assert fs.cat_ranges(["d/a", "d/b"], [1, -1], None) == [b"123", b"7"]
    assert isinstance(fs.cat_ranges(["none"], 0, 1)[0], FileNotFoundError)
    with pytest.raises(FileNotFoundError):
        fs.cat(["d/a", "none"])


def test_links_lead_no_walk_astray(fs: Any) -> None:
    fs.pipe({"kept/f": b"kept", "d/f": b"f"})
    for target, name in ("..", "loop"), ("../kept/f", "file"), ("none", "dangling"):
        fs.files.symlink(target, f"d/{name}")
    found = {path: info["type"] for path, info in fs.find("d", detail=True).items()}
    assert found == {"/d/dangling": "other", "/d/f": "file", "/d/file": "file", "/d/loop": "other"}
    fs.rm("d", recursive=True)
    assert fs.find("/") == ["/kept/f"]


def test_a_transaction_is_whole_or_absent(fs: Any) -> None:
    fs.pipe("a", b"old")
    with pytest.raises(KeyError), fs.transaction:
        fs.pipe("a", b"dropped")
        raise KeyError
    with fs.transaction:
        fs.pipe("a", b"new")
        assert fs.cat("a") == b"old"
    assert fs.cat("*") == {"/a": b"new"}


def test_a_snapshot_pins_the_data(fs: Any, cluster: Cluster, urls: Export) -> None:
    fs.pipe("set/a", b"first")
    cluster.admin("snapshot", "create", f"/{urls.name}", "run")
    fs.pipe({"set/a": b"second", "set/b": b"new"})
    assert fs.cat("mooseng://.snapshots/run/set/*") == {"/.snapshots/run/set/a": b"first"}
    with pytest.raises(OSError) as caught:
        fs.pipe(".snapshots/run/set/a", b"third")
    assert caught.value.errno == errno.EROFS


def test_pickles_work_and_have_no_key(export: Export) -> None:
    fs = fsspec.filesystem("mooseng", credential=export.credential)
    fs.pipe("a", b"a")
    pickled = pickle.dumps((fs, fsspec.open("mooseng://a", credential=export.credential)))
    assert not any(line in pickled for line in export.credential.read_bytes().split(b"\n") if line)
    copy, opener = pickle.loads(pickled)
    with opener as file:
        assert file.read() == copy.cat("a") == b"a"
    fs.files.close()


def test_a_file_for_reading_can_be_pickled(fs: Any) -> None:
    fs.pipe({"a": b"0123", "b": b"other"})
    with fs.open("a") as file:
        file.read(1)
        pickled = pickle.dumps(file)
    with pickle.loads(pickled) as copy:
        assert (copy.read(), copy.path, copy.size) == (b"123", "/a", 4)
    fs.mv("b", "a")
    with pytest.raises(OSError) as caught:
        pickle.loads(pickled)
    assert caught.value.errno == errno.ESTALE


def test_a_revoked_export_does_not_look_empty(fs: Any, cluster: Cluster, urls: Export) -> None:
    fs.pipe("d/a", b"a")
    assert fs.find("d") == ["/d/a"]
    cluster.admin("export", "remove", urls.name)
    with contextlib.suppress(OSError):
        assert fs.find("d") == ["/d/a"]
    with contextlib.suppress(OSError):
        assert list(fs.walk("/d")) == [("/d", [], ["a"])]
    with contextlib.suppress(OSError):
        assert fs.cat(["d/a"], on_error="omit") == {"/d/a": b"a"}
    for call in fs.exists, fs.isdir, fs.find, fs.glob:
        with pytest.raises(OSError):
            call("never/seen/*")

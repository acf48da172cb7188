"""Which session and which user a call gets, and what a failure to connect looks like."""

import gc
import os
import pickle
import shutil
import stat
import time
from pathlib import Path
from typing import Any

import fsspec
import pytest
from conftest import Cluster, Export, new_export, output_of, start

import mooseng
from mooseng.fsspec import MooseNGFileSystem


def own_sessions(cluster: Cluster, export: Export) -> int:
    own = [one for one in cluster.admin("mounts") if one["host"].endswith(f":{os.getpid()}")]
    return sum(one["export"] == export.name for one in own)


@pytest.mark.parametrize("fault", ["missing", "below a file", "directory", "damaged", "revoked"])
def test_a_failure_to_connect_is_no_missing_file(
    cluster: Cluster, export: Export, tmp_path: Path, fault: str
) -> None:
    (tmp_path / "damaged").write_text("text")
    paths = {"below a file": tmp_path / "damaged/x", "directory": tmp_path}
    credential = {**paths, "revoked": export.credential}.get(fault, tmp_path / fault)
    cluster.admin("export", "remove", export.name)
    with pytest.raises(ConnectionError, match=credential.name):
        fsspec.filesystem("mooseng", credential=credential).exists("f")

    # A worker gets its back end by a pickle.
    fs = MooseNGFileSystem._without_connecting(credential)
    fs = pickle.loads(pickle.dumps(fs))
    files = pickle.loads(pickle.dumps(fs.files))
    mapper = fs.get_mapper("/d")
    calls = [fs.exists, fs.lexists, fs.isdir, fs.isfile, fs.find, fs.glob, fs.du, files.exists]
    calls += [mapper.get, mapper.__contains__, lambda key: mapper.getitems([key], on_error="omit")]
    calls += [lambda path: list(fs.walk(path, on_error="omit"))]
    for call in calls:
        with pytest.raises(ConnectionError, match=credential.name):
            call("f")


def test_a_caching_wrapper_reports_a_missing_credential(tmp_path: Path) -> None:
    with pytest.raises(ConnectionError):
        fsspec.url_to_fs("simplecache::mooseng://f", mooseng={"credential": tmp_path / "none"})


def test_a_caching_wrapper_reports_a_readable_credential(export: Export) -> None:
    export.credential.chmod(0o644)
    with pytest.raises(ConnectionError):
        fsspec.url_to_fs("simplecache::mooseng://f", mooseng={"credential": export.credential})


@pytest.mark.parametrize("wrappers", ["simplecache", "filecache", "simplecache::filecache"])
def test_a_caching_wrapper_takes_no_failure_for_a_missing_file(
    cluster: Cluster, export: Export, wrappers: str
) -> None:
    cluster.admin("export", "remove", export.name)
    fs, _ = fsspec.url_to_fs(f"{wrappers}::mooseng://f", mooseng={"credential": export.credential})

    for call in fs.exists, fs.isdir, fs.isfile, fs.get_mapper("/d").__contains__:
        with pytest.raises(ConnectionError):
            call("f")


@pytest.mark.parametrize("wrapper", ["simplecache", "filecache"])
def test_a_caching_wrapper_tells_files_from_directories(fs: Any, wrapper: str) -> None:
    fs.pipe("d/f", b"")
    cached = fsspec.filesystem(wrapper, fs=fs)

    paths = "/d", "/d/f", "/d/none"
    assert [cached.exists(path) for path in paths] == [True, True, False]
    assert [cached.isdir(path) for path in paths] == [True, False, False]
    assert [cached.isfile(path) for path in paths] == [False, True, False]


def test_a_caching_wrapper_finds_the_files_of_its_transaction(fs: Any) -> None:
    cached = fsspec.filesystem("simplecache", fs=fs)
    with cached.transaction:
        cached.pipe("/f", b"new")
        assert cached.exists("/f") and not fs.exists("/f")


def test_a_mapper_omits_no_keys_of_a_revoked_export(cluster: Cluster, export: Export) -> None:
    fs = fsspec.filesystem("mooseng", credential=export.credential)
    fs.pipe({"d/a": b"", "d/b": b""})
    mapper = fs.get_mapper("/d")
    cluster.admin("export", "remove", export.name, "--now")

    deadline = time.monotonic() + 60
    with pytest.raises(OSError):
        while time.monotonic() < deadline:
            assert len(mapper.getitems(["a", "b"], on_error="omit")) == 2


def test_a_worker_may_have_the_same_credential_elsewhere(
    fs: Any, urls: Export, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    fs.pipe("f", b"bytes")
    pickled = pickle.dumps(fs)
    monkeypatch.setenv("MOOSENG_CREDENTIAL", str(shutil.move(urls.credential, tmp_path)))
    assert pickle.loads(pickled).cat("f") == b"bytes"


def test_a_subclass_has_its_own_arguments(urls: Export) -> None:
    class Prefixed(MooseNGFileSystem):
        def __init__(self, prefix: str) -> None:
            super().__init__()
            self.prefix = prefix

    assert Prefixed("/d").ls("/") == []


def test_a_pickled_back_end_keeps_its_credential(
    fs: Any, cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    fs.pipe("f", b"first export")
    pickled, as_json = pickle.dumps(fs), fs.to_json()
    monkeypatch.setenv("MOOSENG_CREDENTIAL", str(new_export(cluster).credential))
    assert not fsspec.filesystem("mooseng").exists("f")
    assert pickle.loads(pickled).cat("f") == fs.from_json(as_json).cat("f") == b"first export"


def test_copies_share_a_session_but_not_their_files(cluster: Cluster, export: Export) -> None:
    with mooseng.connect(export.credential) as files:
        pickled = pickle.dumps(files)
    file = pickle.loads(pickled).open("f", "w")
    gc.collect()
    with pickle.loads(pickled) as other:
        other.mkdir("d")
        assert own_sessions(cluster, export) == 1
    with file:
        file.write("still open")
    assert (export.mount / "f").read_text() == "still open"

    del file
    pickle.loads(pickled).close()
    assert own_sessions(cluster, export) == 0


def test_urls_follow_a_replaced_credential(fs: Any, cluster: Cluster, urls: Export) -> None:
    fs.pipe("f", b"first export")
    os.utime(urls.credential)
    assert fsspec.filesystem("mooseng") is fs

    other = new_export(cluster)
    (other.mount / "f").write_bytes(b"second export")
    shutil.copyfile(other.credential, urls.credential)
    with fsspec.open("mooseng://f") as file:
        assert file.read() == b"second export"
    assert fs.cat("f") == b"first export"

    urls.credential.unlink()
    assert fsspec.filesystem("mooseng").cat("f") == b"second export"


def test_calls_have_the_present_umask(fs: Any, urls: Export) -> None:
    fs.pipe("before", b"")
    before = os.umask(0o077)
    try:
        fs.pipe("d/piped", b"")
        fs.touch("touched")
        fs.cp("before", "copied")
    finally:
        os.umask(before)
    modes = [fs.info(path)["mode"] for path in ("d", "d/piped", "touched", "copied")]
    assert [stat.S_IMODE(mode) for mode in modes] == [0o700, 0o600, 0o600, 0o600]


@pytest.mark.skipif(os.getuid() != 0, reason="only root can become another user")
def test_calls_have_the_present_user(urls: Export) -> None:
    urls.mount.chmod(0o777)
    output_of(start("fs.touch('root')\nos.setuid(1234)\nfs.touch('user')"))
    assert (urls.mount / "user").stat().st_uid == 1234

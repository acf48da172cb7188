"""The changes that other clients make, from the feed of a volume."""

import errno
import os

import pytest
from conftest import Cluster, Export

import mooseng

pytestmark = pytest.mark.skipif(os.getuid() != 0, reason="only root reads feeds")


def test_a_volume_without_a_feed_is_refused(files: mooseng.Filesystem) -> None:
    with pytest.raises(OSError) as refusal:
        files.watch("/")
    assert refusal.value.errno == errno.ENODATA


def test_a_watch_gets_the_changes_of_a_mount_and_goes_on_from_its_cursor(
    cluster: Cluster, export: Export, files: mooseng.Filesystem
) -> None:
    cluster.admin("feed", f"/{export.name}", "on")
    files.mkdir("/in")
    watch = files.watch("/in")
    with pytest.raises(TimeoutError):
        watch.wait(0.05)
    name = os.fsdecode(b"a\n\xff")
    (export.mount / "in" / name).write_bytes(b"hello")
    closed = next(change for change in watch if change.kind == "close")
    assert (closed.path, closed.size, closed.uid, closed.is_dir) == (name, 5, 0, False)
    (export.mount / "in" / name).rename(export.mount / "out")
    again = files.watch("/in", closed.cursor)
    (export.mount / "in").rmdir()
    rest = [("rename", None, name), ("remove", "", None)]
    assert [change[:3] for change in again] == rest == [change[:3] for change in watch]
    with pytest.raises(OSError) as refusal:
        files.watch("/", "yesterday")
    assert refusal.value.errno == errno.EINVAL

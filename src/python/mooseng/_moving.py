"""Moves files and trees: by a rename where that works, and otherwise as `mv` does."""

from __future__ import annotations

import contextlib
import errno
import os
import posixpath
import stat
import uuid

from ._filesystem import Filesystem

# A new file has such a name for a moment in a move between volumes, and with masters of 0.5.0.
DRAFT_PREFIX = ".mooseng-draft-"
# A piece of a file with only these bytes takes no space in its copy.
_HOLE = bytes(256 << 10)


def move(files: Filesystem, source: str, target: str, *, merges: bool) -> None:
    """Give `source` the name `target`. With `merges` a directory can join one that is not empty."""
    try:
        files.rename(source, target)
    except OSError as error:
        # No rename replaces the root of an export or a volume.
        is_root = error.errno == errno.EBUSY and files.exists(target)
        is_occupied = is_root or error.errno in (errno.ENOTEMPTY, errno.EEXIST)
        if error.errno == errno.EXDEV:
            _move_to_other_volume(files, source, target, merges=merges)
        elif is_occupied and merges and _can_merge(files, source, target):
            _merge(files, source, target)
        else:
            raise


def _can_merge(files: Filesystem, source: str, target: str) -> bool:
    """A tree that moves up must not land on the way to itself, where it would replace its files."""
    above = target.rstrip("/") + "/"
    first_step = source.removeprefix(above).partition("/")[0]
    return not source.startswith(above) or first_step not in files.listdir(source)


def _merge(files: Filesystem, source: str, target: str) -> None:
    for name in files.listdir(source):
        move(files, posixpath.join(source, name), posixpath.join(target, name), merges=True)
    files.rmdir(source)


def _move_to_other_volume(files: Filesystem, source: str, target: str, *, merges: bool) -> None:
    is_dir = stat.S_ISDIR(files.stat(source, follow_symlinks=False).st_mode)
    if is_dir and target.startswith(source + "/"):
        raise OSError(errno.EINVAL, "cannot move a directory into itself", source, None, target)
    if is_dir and files.exists(target) and files.listdir(target):
        if not (merges and _can_merge(files, source, target)):
            raise OSError(errno.ENOTEMPTY, "Directory not empty", source, None, target)
        return _merge(files, source, target)

    copied = _copy_tree(files, source, target, {})
    # The originals go only when their copies are durable. Files that came meanwhile stay.
    files.sync()
    for path, was_dir in copied:
        (files.rmdir if was_dir else files.remove)(path)


def _copy_tree(
    files: Filesystem, source: str, target: str, copies: dict[int, str]
) -> list[tuple[str, bool]]:
    """Return each copied path after those below it, and whether it is a directory.

    Only the caller can use a copy until it has the permissions of its original. `copies` has the
    copy of each inode with several names.
    """
    found = files.stat(source, follow_symlinks=False)
    if stat.S_ISLNK(found.st_mode):
        with contextlib.suppress(FileNotFoundError):
            files.remove(target)
        files.symlink(files.readlink(source), target)
        return [(source, False)]
    if found.st_ino in copies:
        files.link(copies[found.st_ino], target)
        return [(source, False)]

    copied = []
    if stat.S_ISDIR(found.st_mode):
        if not files.exists(target):
            files.mkdir(target)
        files.chmod(target, 0o700)
        for name in files.listdir(source):
            paths = posixpath.join(source, name), posixpath.join(target, name)
            copied += _copy_tree(files, *paths, copies)
    else:
        _copy_file(files, source, target)
        if found.st_nlink > 1:
            copies[found.st_ino] = target
    files._session().copystat(source, target)
    return [*copied, (source, stat.S_ISDIR(found.st_mode))]


def _copy_file(files: Filesystem, source: str, target: str) -> None:
    """As a rename would, it replaces only the name `target`, and in one step."""
    try:
        files.stat(target, follow_symlinks=False)
        name = posixpath.join(posixpath.dirname(target), DRAFT_PREFIX + uuid.uuid4().hex)
    except FileNotFoundError:
        name = target

    draft = files._draft(name, is_private=True)
    try:
        with files.open(source, "rb", 0) as original:
            while piece := original.read(len(_HOLE)):
                if piece == _HOLE:
                    draft.seek(len(piece), os.SEEK_CUR)
                else:
                    draft.write(piece)
        draft.truncate()
        draft.close()
        draft._native.publish(True)
    finally:
        draft._native.discard()

    if name != target:
        try:
            files.rename(name, target)
        except OSError:
            files.remove(name)
            raise

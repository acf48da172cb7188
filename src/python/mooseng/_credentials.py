"""Finds credential files, and notices when one is replaced."""

from __future__ import annotations

import functools
import os
import stat

from ._native import credential_key

_BYTES_MAX = 1 << 20


def resolve(credential: str | bytes | os.PathLike[str] | os.PathLike[bytes] | None) -> str:
    """Return the absolute path, because a worker may have another directory or environment."""
    credential = credential or os.environ.get("MOOSENG_CREDENTIAL")
    if not credential:
        raise ValueError("no credential: pass an export credential file, or set MOOSENG_CREDENTIAL")
    return os.path.abspath(os.path.expanduser(os.fsdecode(credential)))


def key_in(path: str) -> bytes | None:
    """Return the public key in a credential file, or None if the file is missing or unreadable."""
    try:
        found = os.stat(path)
        if not stat.S_ISREG(found.st_mode):
            return None
        with open(path, "rb") as file:
            return _key_of(file.read(min(found.st_size, _BYTES_MAX)))
    except OSError:
        return None


def may_be_unusable(path: str) -> bool:
    """Return whether the file is missing, damaged, or open to other users."""
    try:
        return key_in(path) is None or os.stat(path).st_mode & 0o077 != 0
    except OSError:
        return True


_key_of = functools.lru_cache(maxsize=16)(credential_key)

"""Makes fsspec's caching wrappers report the errors of one back end.

In `simplecache::` and `filecache::`, the methods `exists`, `isdir` and `isfile` catch every error
and return False. A job would then take an outage for a missing checkpoint. A back end cannot
prevent that by what it raises, so this module extends these methods. Other back ends see no change.
"""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any

from fsspec.implementations.cached import CachingFileSystem
from fsspec.implementations.dirfs import DirFileSystem


def report_errors_of(backend: type) -> None:
    """Let each wrapper around such a back end ask it first, outside the code that hides errors."""
    for name in "exists", "isdir", "isfile":
        setattr(
            CachingFileSystem, name, _asking_first(backend, getattr(CachingFileSystem, name), name)
        )


def _asking_first(backend: type, original: Callable[..., bool], name: str) -> Callable[..., bool]:
    @functools.wraps(original)
    def method(wrapper: Any, path: str, **kwargs: Any) -> bool:
        is_stored = isinstance(_innermost(wrapper), backend) and getattr(wrapper.fs, name)(path)
        # Only the wrapper knows the files that its own transaction has written.
        return is_stored or original(wrapper, path, **kwargs)

    return method


def _innermost(filesystem: Any) -> Any:
    while isinstance(filesystem, (CachingFileSystem, DirFileSystem)):
        filesystem = filesystem.fs
    return filesystem

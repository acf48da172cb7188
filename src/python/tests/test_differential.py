"""The same drawn calls on this package, and on a mount with fsspec's local back end and `open`.

MOOSENG_SEED and MOOSENG_EXAMPLES draw other calls, and more of them. Each exception from the
comparison is one of the differences that docs/guide/python.md lists.
"""

import contextlib
import dataclasses
import errno
import gc
import itertools
import os
import random
import shutil
import signal
import stat
import uuid
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import fsspec
import pytest
from conftest import Export
from hypothesis import HealthCheck, given, seed, settings
from hypothesis import strategies as st

import mooseng


def seeded(test: Any) -> Any:
    examples = int(os.environ.get("MOOSENG_EXAMPLES", 60))
    chosen = settings(
        database=None, deadline=None, max_examples=examples, suppress_health_check=list(HealthCheck)
    )
    return seed(int(os.environ.get("MOOSENG_SEED", 1)))(chosen(test))


class Injected(BaseException):
    """Stands for KeyboardInterrupt, and for a program's own exceptions."""


@dataclasses.dataclass(frozen=True)
class Failure:
    kind: type


def outcome(call: Callable[..., Any], *arguments: Any) -> Any:
    try:
        return call(*arguments)
    except (OSError, ValueError, Injected) as error:
        # Like a file, a loop of links is in the way of a path.
        is_loop = getattr(error, "errno", None) == errno.ELOOP
        return Failure(NotADirectoryError if is_loop else type(error))


def content(size: int) -> bytes:
    return random.Random(size).randbytes(size)


def tree(top: Path) -> dict[str, Any]:
    """All below a directory of the mount."""
    found: dict[str, Any] = {}
    for directory, dirs, names in os.walk(top):
        for path in (Path(directory, name) for name in dirs + names):
            info, key = path.lstat(), str(path.relative_to(top))
            if stat.S_ISREG(info.st_mode):
                found[key] = (oct(info.st_mode), info.st_nlink, hash(path.read_bytes()))
            else:
                found[key] = os.readlink(path) if path.is_symlink() else "directory"
    return found


# The back end

NAMES = st.sampled_from(["a", "b", "d", "e", "d/a", "d/b", "d/d", "e/a", "e/d", "d/d/a", "a/a"])
PATTERNS = st.sampled_from(["*", "d/*", "d/**", "**/a", "*/a", "d/**/a", "[ab]", "e/?"])
SIZES = st.sampled_from([0, 1, 700, 300_000])
ENDS = st.sampled_from([None, 0, 5, -5, 10**6])
SLASHES = st.sampled_from(["", "", "/"])


@dataclasses.dataclass
class Side:
    """One back end, and the directory in which it works."""

    fs: Any
    top: str
    mount: Path
    local: Path

    def at(self, name: str) -> str:
        return f"{self.top}/{name}"

    def names(self, paths: list[str]) -> list[str]:
        return sorted(path.removeprefix(self.top) for path in paths)

    def make_parents(self, name: str) -> None:
        """The local back end of 2024 lacks this step of its later versions in some calls."""
        if self.fs.protocol != "mooseng":
            self.fs.makedirs(os.path.dirname(self.at(name)), exist_ok=True)

    def ask(self, method: str, name: str) -> Any:
        return getattr(self.fs, method)(self.at(name))

    def list(self, method: str, name: str) -> Any:
        return self.names(self.ask(method, name))

    def info(self, name: str) -> Any:
        found = self.ask("info", name)
        return found["type"], found["islink"], found["type"] == "file" and found["size"]

    def cat(self, name: str, start: int | None, end: int | None) -> Any:
        if self.fs.protocol == "mooseng":
            return self.fs.cat_file(self.at(name), start, end)
        return self.fs.cat_file(self.at(name))[start:end]

    def pipe(self, name: str, size: int, mode: str) -> None:
        if mode == "create" and self.fs.protocol != "mooseng":
            return self.write(name, size, "xb", False)
        self.fs.pipe_file(self.at(name), content(size), mode=mode)

    def put(self, name: str, size: int) -> None:
        self.local.write_bytes(content(size))
        self.fs.put_file(str(self.local), self.at(name))

    def write(self, name: str, size: int, mode: str, raises: bool) -> None:
        if mode in ("ab", "xb"):
            self.make_parents(name)
        with self.fs.open(self.at(name), mode) as file:
            file.write(content(size))
            if raises:
                raise Injected

    def transaction(self, name: str, size: int, raises: bool) -> None:
        """The local back end moves its draft without regard to what the name is."""
        if self.fs.protocol != "mooseng":
            self.fs.makedirs(os.path.dirname(self.at(name)), exist_ok=True)
            if not raises or os.path.isdir(self.at(name)):
                return self.write(name, size, "wb", False)
            with contextlib.suppress(FileNotFoundError):
                os.stat(self.at(name))
            raise Injected
        with self.fs.transaction:
            self.write(name, size, "wb", raises)

    def touch(self, name: str, truncate: bool) -> None:
        self.fs.touch(self.at(name), truncate=truncate)

    def rm(self, name: str, recursive: bool) -> None:
        self.fs.rm(self.at(name), recursive=recursive)

    def cp(self, source: str, target: str) -> None:
        self.fs.cp_file(self.at(source), self.at(target))

    def mv(self, source: str, slash: str, target: str) -> None:
        self.make_parents(target)
        self.fs.mv(self.at(source) + slash, self.at(target))

    def link(self, source: str, name: str, is_hard: bool) -> None:
        """Through the mount, so the package's caches must follow."""
        if is_hard:
            os.link(self.mount / source, self.mount / name, follow_symlinks=False)
        else:
            os.symlink(source, self.mount / name)

    def umask(self, mask: int) -> None:
        os.umask(mask)


def call_of(method: str, *arguments: st.SearchStrategy[Any]) -> st.SearchStrategy[Any]:
    return st.tuples(st.just(method), *arguments)


ASKED = ["exists", "lexists", "isdir", "isfile", "mkdir", "rmdir", "rm_file", "makedirs"]
CALLS = st.one_of(
    call_of("ask", st.sampled_from(ASKED), NAMES),
    call_of("list", st.sampled_from(["ls", "find"]), NAMES),
    call_of("list", st.just("glob"), PATTERNS),
    call_of("info", NAMES),
    call_of("cat", NAMES, ENDS, ENDS),
    call_of("pipe", NAMES, SIZES, st.sampled_from(["overwrite", "overwrite", "create"])),
    call_of("put", NAMES, SIZES),
    call_of("write", NAMES, SIZES, st.sampled_from(["wb", "ab", "xb", "r+b"]), st.booleans()),
    call_of("transaction", NAMES, SIZES, st.booleans()),
    call_of("touch", NAMES, st.booleans()),
    call_of("rm", NAMES, st.booleans()),
    call_of("cp", NAMES, NAMES),
    call_of("mv", NAMES, SLASHES, NAMES),
    call_of("link", st.sampled_from(["a", "b"]), NAMES, st.booleans()),
    call_of("umask", st.sampled_from([0o022, 0o077])),
)


def two_sides(fs: Any, urls: Export, tmp_path: Path, names: list[str]) -> tuple[Side, Side]:
    ours, right = (urls.mount / uuid.uuid4().hex for _ in range(2))
    for top in ours, right:
        top.mkdir()
        for number, name in enumerate(names):
            with contextlib.suppress(OSError):
                (top / name).parent.mkdir(parents=True, exist_ok=True)
                (top / name).write_bytes(content(10 + number))
    local = fsspec.filesystem("file", auto_mkdir=True)
    return Side(fs, f"/{ours.name}", ours, tmp_path / "f"), Side(
        local, str(right), right, tmp_path / "f"
    )


def differs_by_design(right: Side, method: str, *arguments: Any) -> bool:
    if method == "mv":
        # Where the target's name is taken, the local back end refuses. Others replace and merge.
        source, target = right.mount / arguments[0], right.mount / arguments[2]
        return source == target or os.path.lexists(target / source.name)
    return False


@seeded
@given(names=st.lists(NAMES, max_size=6), calls=st.lists(CALLS, min_size=8, max_size=25))
def test_the_back_end_agrees_with_the_local_one(
    fs: Any, urls: Export, tmp_path: Path, names: list[str], calls: list[Any]
) -> None:
    ours, right = two_sides(fs, urls, tmp_path, names)
    umask = os.umask(0o022)
    try:
        for method, *arguments in calls:
            if differs_by_design(right, method, *arguments):
                continue
            compare_call(ours, right, method, arguments)
    finally:
        os.umask(umask)


def compare_call(ours: Side, right: Side, method: str, arguments: list[Any]) -> None:
    before = tree(right.mount)
    if method in ("cp", "mv") and not os.path.lexists(right.mount / arguments[0]):
        # The local back end would first make the target's directories, and so perhaps the source.
        assert outcome(getattr(ours, method), *arguments).kind in (FileNotFoundError, *IN_THE_WAY)
        assert tree(ours.mount) == before
        return

    found, wanted = (outcome(getattr(side, method), *arguments) for side in (ours, right))
    if isinstance(wanted, Failure) and isinstance(found, Failure):
        assert found.kind in SAME_ERRORS.get(wanted.kind, [wanted.kind]), (method, arguments)
        # The local back end makes the parent directories before it finds that a call must fail.
        for name in sorted(tree(right.mount).keys() - before.keys() - tree(ours.mount).keys())[
            ::-1
        ]:
            (right.mount / name).rmdir()
    else:
        assert found == wanted, (method, arguments)

    if method == "cp" and found is None and (copy := ours.mount / arguments[1]).is_file():
        # A new copy has the permissions of its source, as after cp(1).
        shutil.copymode(copy, right.mount / arguments[1])
    assert tree(ours.mount) == tree(right.mount), (method, arguments)


# The package raises the error of the system call, where the local back end checks for itself.
IN_THE_WAY = [FileExistsError, NotADirectoryError]
SAME_ERRORS: dict[type, list[type]] = {
    FileExistsError: IN_THE_WAY,
    NotADirectoryError: IN_THE_WAY,
    ValueError: [IsADirectoryError],
    shutil.Error: [OSError],
    shutil.SameFileError: [OSError],
}


@seeded
@given(
    names=st.lists(NAMES, min_size=3, max_size=8),
    pattern=PATTERNS,
    target=st.sampled_from(["n", "n/", "t", "t/"]),
)
def test_a_pattern_moves_what_it_would_copy(
    fs: Any, urls: Export, tmp_path: Path, names: list[str], pattern: str, target: str
) -> None:
    """The local back end takes no patterns, so the reference is fsspec's generic `mv`."""
    both = [*(f"s/{name}" for name in names), "t/b", "t/d/b"]
    ours, right = two_sides(fs, urls, tmp_path, both)
    sources = right.fs.glob(right.at(f"s/{pattern}"))

    if (
        sources
        and pattern != "d/**"
        and os.path.commonpath(sources) in filter(os.path.isdir, sources)
    ):
        # fsspec would drop the name of the only directory that matches.
        return

    found = outcome(fs.mv, ours.at(f"s/{pattern}"), ours.at(target), True)
    wanted = outcome(right.fs.copy, right.at(f"s/{pattern}"), right.at(target), True)
    assert isinstance(found, Failure) == isinstance(wanted, Failure)
    if wanted is None:
        right.fs.rm(sorted(sources, reverse=True), recursive=True)
        assert tree(ours.mount) == tree(right.mount)


@pytest.mark.parametrize("name", ["loop", "loop/below"])
def test_a_loop_of_links_leads_to_no_file(fs: Any, urls: Export, name: str) -> None:
    os.symlink("loop", urls.mount / "loop")
    assert not (fs.exists(name) or fs.isdir(name) or fs.isfile(name))
    assert fs.lexists(name) == (name == "loop")


# Open files

LENGTHS = st.sampled_from([0, 1, 100, 5000, 300_000, 5 << 20])
FILE_CALLS = st.one_of(
    call_of("write", LENGTHS),
    call_of("writelines", st.sampled_from([1, 100])),
    call_of("read", LENGTHS | st.just(-1)),
    call_of("readline", st.just(200)),
    call_of("seek", LENGTHS, st.just(os.SEEK_SET)),
    call_of("seek", st.just(0), st.sampled_from([os.SEEK_CUR, os.SEEK_END])),
    call_of("truncate", LENGTHS),
    call_of("tell"),
    call_of("flush"),
)
MODES = [first + rest for first in "rwa" for rest in ("b", "+b", "", "+")]


def use(file: Any, is_text: bool, method: str, *arguments: Any) -> Any:
    if method.startswith("write"):
        data = content(arguments[0])
        value = data.decode("latin-1") if is_text else data
        arguments = (value if method == "write" else [value] * 3,)
    return getattr(file, method)(*arguments)


@seeded
@given(
    mode=st.sampled_from(MODES),
    buffering=st.sampled_from([-1, 0, 7]),
    calls=st.lists(FILE_CALLS, min_size=5, max_size=20),
    late=FILE_CALLS,
)
def test_a_file_agrees_with_the_built_in_one(
    files: mooseng.Filesystem, export: Export, mode: str, buffering: int, calls: Any, late: Any
) -> None:
    is_text = "b" not in mode
    options = (mode, buffering or -1, "latin-1", None, "") if is_text else (mode, buffering)
    for name in "ours", "right":
        (export.mount / name).write_bytes(content(50_000))

    def contents() -> list[int]:
        return [hash((export.mount / name).read_bytes()) for name in ("ours", "right")]

    with files.open("ours", *options) as ours, open(export.mount / "right", *options) as right:
        for call in calls:
            found, wanted = (outcome(use, file, is_text, *call) for file in (ours, right))
            assert found == wanted, call
            # Python's own buffer shows wrong positions and bytes until it has appended.
            if "a" in mode:
                getattr(right, "buffer", right).flush()
            if call == ("flush",):
                assert len(set(contents())) == 1
    assert len(set(contents())) == 1
    assert isinstance(outcome(use, ours, is_text, *late), Failure)


# Signals


@contextlib.contextmanager
def alarm(microseconds: int, handler: Callable[[], None]) -> Iterator[None]:
    before = signal.signal(signal.SIGALRM, lambda *_: handler())
    # Hypothesis has a callback for each collection, which would swallow the handler's exception.
    gc.disable()
    try:
        signal.setitimer(signal.ITIMER_REAL, microseconds / 10**6)
        yield
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, before)
        gc.enable()


def interrupt() -> None:
    raise Injected


DELAYS_US = st.lists(st.integers(20, 5000), min_size=5, max_size=20)


def write_records(file: Any, repeats: int, flushes: bool, delays: list[int]) -> dict[int, bool]:
    """Returns for each record whether its write has returned."""
    is_written: dict[int, bool] = {}
    numbers = itertools.count()
    for delay in delays:
        with contextlib.suppress(Injected), alarm(delay, interrupt):
            for number in numbers:
                is_written[number] = False
                record = f"{number:7}" * repeats + "\n"
                file.write(record.encode() if "b" in file.mode else record)
                is_written[number] = True
                if flushes:
                    file.flush()
    return is_written


@pytest.mark.parametrize("side", ["package", "mount"])
@seeded
@given(
    mode=st.sampled_from(["a", "ab", "w", "wb", "w+b"]),
    buffering=st.sampled_from([-1, 50]),
    repeats=st.sampled_from([1, 5]),
    flushes=st.booleans(),
    delays=DELAYS_US,
)
def test_a_signal_neither_loses_nor_repeats_a_record(
    files: mooseng.Filesystem,
    export: Export,
    side: str,
    mode: str,
    buffering: int,
    repeats: int,
    flushes: bool,
    delays: list[int],
) -> None:
    path = export.mount / uuid.uuid4().hex
    # A signal makes Python's own text files lose lines, so the mount shows the rule for bytes only.
    mode = mode if side == "package" or "b" in mode else mode + "b"
    opened = (
        files.open(path.name, mode, buffering) if side == "package" else path.open(mode, buffering)
    )
    with opened as file:
        is_written = write_records(file, repeats, flushes, delays)

    lines = path.read_text().splitlines()
    numbers = [int(line[:7]) for line in lines]
    assert lines == [f"{number:7}" * repeats for number in numbers]
    assert numbers == sorted(set(numbers))
    assert {number for number, done in is_written.items() if done} <= set(numbers)


@seeded
@given(mode=st.sampled_from(["rb", "r+b"]), delays=DELAYS_US)
def test_a_signal_skips_at_most_the_line_of_its_call(
    files: mooseng.Filesystem, mode: str, delays: list[int]
) -> None:
    if not files.exists("f"):
        files.write_bytes("f", b"".join(b"%7d\n" % number for number in range(10**6)))
    with files.open("f", mode) as file:
        for delay in delays:
            lines: list[bytes] = []
            start = file.tell()
            with contextlib.suppress(Injected), alarm(delay, interrupt):
                while True:
                    lines.append(file.read(8))
            assert lines == [b"%7d\n" % (start // 8 + nth) for nth in range(len(lines))]
            assert file.tell() - start - 8 * len(lines) in (0, 8)


@seeded
@given(delays=DELAYS_US, size=SIZES)
def test_a_signal_leaves_the_old_file_or_the_new_one(
    fs: Any, urls: Export, delays: list[int], size: int
) -> None:
    old = content(size + 1)
    fs.pipe("f", old)
    for delay in delays:
        new = os.urandom(size)
        with contextlib.suppress(Injected), alarm(delay, interrupt):
            fs.pipe("f", new)
            old = new
        found = (urls.mount / "f").read_bytes()
        assert found in (old, new)
        assert os.listdir(urls.mount) == ["f"]
        old = found

"""What a transaction covers, while unrelated code gets the same back end from fsspec's cache."""

import asyncio
import contextlib
import gzip
import multiprocessing
import os
import signal
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import fsspec
import pytest
from conftest import Export


def write(name: str, mode: str = "w", **options: Any) -> None:
    with fsspec.open(f"mooseng://{name}", mode, **options) as file:
        file.write("new")


def test_it_covers_urls(fs: Any, urls: Export) -> None:
    fs.pipe("t", b"old")
    for options in {}, {"credential": os.path.relpath(urls.credential), "leases": False}:
        with pytest.raises(KeyError), fs.transaction:
            write("t", **options)
            write("log", "a")
            raise KeyError
        assert fs.cat("t") == b"old"
    assert fs.cat("log") == b"newnew"


def test_a_failed_commit_ends_it(fs: Any) -> None:
    with pytest.raises(OSError), fs.transaction:
        write("d/f")
        write("dropped")
        fs.rmdir("d")
    write("later")
    assert fs.find("/") == ["/later"]


def test_one_inside_another_is_independent(fs: Any) -> None:
    with fs.transaction:
        write("first")
        with fsspec.filesystem("mooseng").transaction:
            write("inner")
        write("last")
        assert fs.find("/") == ["/inner"]
    assert fs.find("/") == ["/first", "/inner", "/last"]


def test_each_task_has_its_own(fs: Any) -> None:
    async def work(name: str) -> None:
        await asyncio.sleep(0)
        if name == "plain":
            return write(name)
        with contextlib.suppress(KeyError), fs.transaction:
            write(name)
            await asyncio.sleep(0.01)
            if name == "failed":
                raise KeyError

    async def work_all() -> None:
        await asyncio.gather(*map(work, ["a", "failed", "plain", "b"]))

    asyncio.run(work_all())
    assert fs.find("/") == ["/a", "/b", "/plain"]


def test_it_covers_the_threads_that_are_handed_its_back_end(fs: Any) -> None:
    with ThreadPoolExecutor(1) as pool:
        with pytest.raises(KeyError), fs.transaction:
            pool.submit(fs.pipe, "dropped", b"").result()
            raise KeyError

        transaction = pool.submit(fs.start_transaction).result()
        pool.submit(write, "also dropped").result()
        write("kept")
        transaction.complete(commit=False)
    assert fs.find("/") == ["/kept"]


@pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")
def test_a_forked_worker_writes_directly(fs: Any) -> None:
    with fs.transaction:
        worker = multiprocessing.get_context("fork").Process(target=fs.pipe, args=("f", b"new"))
        worker.start()
        worker.join()
    assert fs.cat("f") == b"new"


def test_a_file_that_is_still_open_loses_nothing(fs: Any) -> None:
    with fs.transaction:
        text = fsspec.open("mooseng://text", "w").open()
        text.write("before ")
        with fs.open("packed", "wb", compression="gzip") as file:
            file.write(b"packed")
    with text:
        text.write("and after")
    assert (fs.cat("text"), gzip.decompress(fs.cat("packed"))) == (b"before and after", b"packed")


def test_one_that_is_started_twice_ends_once(fs: Any) -> None:
    with fs.start_transaction():
        write("in a block")
    write("after the block")

    fs.start_transaction()
    write("abandoned")
    fs.start_transaction()
    write("retried")
    fs.end_transaction()
    write("after the retry")

    fs.start_transaction()
    write("outer")
    with fs.transaction:
        write("inner")
    write("direct")
    assert fs.exists("direct") and not fs.exists("outer")
    fs.end_transaction()
    assert len(fs.ls("/")) == 7 and not fs.exists("abandoned")


def test_it_goes_on_with_a_file_that_it_has_written(fs: Any) -> None:
    fs.pipe("f", b"old")
    for fails in True, False:
        with contextlib.suppress(KeyError), fs.transaction:
            with fs.open("f", "w+b") as file:
                file.write(b"first")
                file.seek(0)
                assert file.read() == b"first"
            write("f", "a")
            with fs.open("f", "r+b") as file:
                file.write(b"F")
            if fails:
                raise KeyError
        assert fs.cat("f") == (b"old" if fails else b"Firstnew")


def test_a_pool_writes_for_the_caller_that_has_opened_the_url(fs: Any) -> None:
    def write_in_pool(name: str) -> None:
        with ThreadPoolExecutor(1) as pool:
            pool.submit(fsspec.filesystem("mooseng").pipe, name, b"").result()

    async def work(name: str) -> None:
        with contextlib.suppress(KeyError), contextlib.ExitStack() as stack:
            if name != "plain":
                stack.enter_context(fs.transaction)
            await asyncio.sleep(0)
            write_in_pool(name)
            await asyncio.sleep(0)
            if name == "failed":
                raise KeyError

    async def work_all() -> None:
        await asyncio.gather(*map(work, ["committed", "plain", "failed"]))

    asyncio.run(work_all())
    assert fs.find("/") == ["/committed", "/plain"]


def test_it_does_not_cover_a_signal_handler(fs: Any) -> None:
    def save(*_: object) -> None:
        fs.pipe("saved", b"")
        write("saved by URL")
        raise KeyError

    before = signal.signal(signal.SIGUSR1, save)
    try:
        with pytest.raises(KeyError), fs.transaction:
            write("dropped")
            signal.raise_signal(signal.SIGUSR1)
    finally:
        signal.signal(signal.SIGUSR1, before)
    assert fs.find("/") == ["/saved", "/saved by URL"]


def test_a_file_that_was_committed_by_hand_is_not_committed_again(fs: Any) -> None:
    files = [fs.open(name, "wb", autocommit=False) for name in ("by hand", "discarded", "later")]
    for file in files:
        file.close()
    files[0].commit()
    files[1].discard()
    fs.end_transaction()
    assert fs.find("/") == ["/by hand", "/later"]

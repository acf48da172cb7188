"""What a transaction covers, while unrelated code gets the same back end from fsspec's cache."""

import asyncio
import contextlib
import gzip
import multiprocessing
import os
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

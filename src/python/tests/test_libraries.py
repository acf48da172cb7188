"""Libraries write through fsspec what the mount reads, and the other way round."""

import io
from collections.abc import Callable
from pathlib import Path

import fsspec
import numpy
import pandas
import pyarrow
import pyarrow.dataset
import pyarrow.parquet
import pytest
from conftest import Export

import mooseng

NUMBERS = numpy.random.default_rng(1).integers(0, 1 << 60, 40_000)
FRAME = pandas.DataFrame({"number": NUMBERS, "part": NUMBERS % 3})

Places = tuple[str, str]


@pytest.fixture(params=["to the mount", "from the mount"])
def places(request: pytest.FixtureRequest, urls: Export) -> Places:
    """Where to write, and where to read."""
    both = "mooseng://data", f"{urls.mount}/data"
    return both if request.param == "to the mount" else both[::-1]


@pytest.mark.parametrize("suffix", [".parquet", ".csv.gz", ".feather"])
def test_pandas(places: Places, suffix: str) -> None:
    written, read = (place + suffix for place in places)
    kind = suffix.split(".")[1]
    getattr(FRAME, f"to_{kind}")(written)
    assert getattr(pandas, f"read_{kind}")(read)[["number", "part"]].equals(FRAME)


def test_pandas_writes_into_an_open_file(
    files: mooseng.Filesystem, export: Export, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    with files.open("t.parquet", "wb") as file:
        # pandas up to 3.0 opens the name of such a file on the local disk.
        assert isinstance(file, io.BufferedIOBase) and not isinstance(file, io.BufferedWriter)
        FRAME.to_parquet(file)
    assert pandas.read_parquet(export.mount / "t.parquet").equals(FRAME)
    assert not (tmp_path / "t.parquet").exists()


def test_pyarrow(places: Places) -> None:
    (writer, written), (reader, read) = map(fsspec.url_to_fs, places)
    table = pyarrow.Table.from_pandas(FRAME)
    pyarrow.parquet.write_to_dataset(table, written, partition_cols=["part"], filesystem=writer)
    found = pyarrow.dataset.dataset(read, filesystem=reader, partitioning="hive").to_table()
    assert sorted(found["number"].to_pylist()) == sorted(NUMBERS)


def test_zarr(places: Places) -> None:
    zarr = pytest.importorskip("zarr")
    square = NUMBERS.reshape(200, 200)
    zarr.create_array(places[0], data=square, chunks=(20, 50), shards=(100, 100))
    found = zarr.open_array(places[1], mode="r")
    assert (found[:] == square).all() and found[123, 45] == square[123, 45]


@pytest.mark.filterwarnings("ignore:Consolidated metadata")
def test_xarray(places: Places) -> None:
    xarray = pytest.importorskip("xarray")
    data = xarray.Dataset({"number": ("x", NUMBERS)}).chunk(x=5000)
    for _ in range(2):
        data.to_zarr(places[0], mode="w")
    assert xarray.open_zarr(places[1]).equals(data)


def test_dask_with_processes(places: Places) -> None:
    dataframe = pytest.importorskip("dask.dataframe")
    dataframe.from_pandas(FRAME, npartitions=4).to_parquet(places[0])
    found = dataframe.read_parquet(places[1]).compute(scheduler="processes", num_workers=2)
    assert found.equals(FRAME)


def test_datasets(places: Places, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HF_HUB_OFFLINE", "1")
    monkeypatch.setenv("HF_HOME", str(tmp_path))
    datasets = pytest.importorskip("datasets")

    written, read = places
    data = datasets.Dataset.from_pandas(FRAME)
    data.save_to_disk(written)
    assert datasets.load_from_disk(read).to_pandas().equals(FRAME)
    data.to_parquet(f"{written}/a.parquet")
    rows = datasets.load_dataset("parquet", data_files=f"{read}/*.parquet", streaming=True)
    assert [row["number"] for row in rows["train"]] == list(NUMBERS)


class Samples:
    def __init__(self, read: Callable[[str], bytes]) -> None:
        self.read = read

    def __len__(self) -> int:
        return 64

    def __getitem__(self, number: int) -> int:
        return int(self.read(str(number)))


@pytest.mark.parametrize("method", ["fork", "forkserver", "spawn"])
def test_a_data_loader(files: mooseng.Filesystem, export: Export, method: str) -> None:
    data = pytest.importorskip("torch.utils.data")
    for number in range(64):
        (export.mount / str(number)).write_text(str(number))
    assert files.read_bytes("0") == b"0"
    loader = data.DataLoader(
        Samples(files.read_bytes),
        8,
        True,
        num_workers=2,
        multiprocessing_context=method,
        timeout=120,
    )
    for _ in range(2):
        assert sorted(int(number) for batch in loader for number in batch) == list(range(64))

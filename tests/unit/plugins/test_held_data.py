"""Summaries of the data that an object holds in memory."""

import array
from collections import deque
from types import SimpleNamespace

import h5py
import numpy as np
import pytest

from dsgd_bench.plugins.held_data import summarize


class Slotted:
    __slots__ = ("rows",)

    def __init__(self, rows):
        self.rows = rows


CONTAINERS = {
    "array": lambda x: x,
    "transposed": lambda x: x.T,
    "integers": lambda x: (x * 10).astype(int),
    "complex": lambda x: x * 1j,
    "windows": lambda x: np.lib.stride_tricks.sliding_window_view(x.ravel(), 500),
    "records": lambda x: np.rec.fromarrays(x.T),
    "lists": lambda x: x.tolist(),
    "pairs": lambda x: deque((row, 0) for row in x),
    "dicts": lambda x: [{"x": row} for row in x],
    "by key": lambda x: dict(enumerate(x)),
    "texts": lambda x: np.array([f"{row[1]:.1f}" for row in x], object),
    "corpus": lambda x: " ".join(f"{value:.1f}" for value in x[:, 1]),
    "buffer": lambda x: array.array("d", x.ravel()),
    "slots": Slotted,
    "closure": lambda x: lambda index: x[index],
}


def are_equal(*values):
    first, second = (summarize({"set": SimpleNamespace(data=x)}).parts for x in values)
    assert first
    return all(summary.matches(second[name]) for name, summary in first.items())


def draw(rows):
    return np.random.default_rng(0).normal(size=(rows, 3))


@pytest.mark.parametrize("contain", CONTAINERS.values(), ids=CONTAINERS)
def test_one_edited_cell_shows_and_rounding_does_not(contain):
    x, edited = draw(1000), draw(1000)
    edited[777, 1] += 1
    assert not are_equal(contain(x), contain(edited))
    assert are_equal(contain(x), contain(x * (1 + 2e-7)))


@pytest.mark.parametrize("value", [0.5, np.nan])
def test_an_edit_shows_beside_a_large_column_in_any_chunk(value):
    x = (draw(100_000) * [1e9, 1, 1]).astype(np.float32)
    edited = x.copy()
    edited[99_000, 1] += value
    assert not are_equal(x, edited)
    assert not are_equal(x, np.roll(x, 1, axis=0))


@pytest.mark.slow
def test_tables_and_sparse_matrices_show_an_edit():
    pandas = pytest.importorskip("pandas", reason="pandas is not installed")
    pyarrow = pytest.importorskip("pyarrow", reason="pyarrow is not installed")
    from scipy import sparse

    x, edited = draw(1000), draw(1000)
    edited[777, 1] += 1
    for contain in (
        pandas.DataFrame,
        sparse.csr_array,
        lambda x: pyarrow.table({"x": x[:, 1]}),
    ):
        assert are_equal(contain(x), contain(x.copy()))
        assert not are_equal(contain(x), contain(edited))


def test_settings_credentials_and_folders_are_not_data():
    def build(folder, token):
        samples = [(f"/{folder}/my images/{index}.png", index) for index in range(50)]
        settings = dict.fromkeys(map(str, range(50)), "") | {"hf_token": token}
        return SimpleNamespace(root=folder, samples=samples, settings=settings)

    assert are_equal(build("first", "a"), build("second", "b"))


def test_data_on_disk_count_by_their_files(tmp_path):
    paths = [tmp_path / name for name in ("mapped.bin", "open.hdf", "later.h5")]
    mapped = np.memmap(paths[0], np.float32, "w+", shape=2000)
    with h5py.File(paths[1], "w") as file:
        file["x"] = np.ones(2000)
        held = summarize(
            {"view": np.asarray(mapped)[5:], "x": file["x"], "y": paths[2]}
        )
    assert (held.parts, held.files) == ({}, set(paths))

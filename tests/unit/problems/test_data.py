"""Data set files: standard formats load, and errors name the corrupt file."""

import gzip
import hashlib
import io
import struct
import subprocess
import sys
import tarfile
import threading
from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from dsgd_bench import cli
from dsgd_bench.cli import dispatch
from dsgd_bench.errors import ConfigError
from dsgd_bench.problems import Batches, catalog, data, fetch, formats
from dsgd_bench.problems.catalog import (
    CIFAR_FOLDER,
    CIFAR_NAMES,
    IDX_NAMES,
    PublishedFile,
)
from dsgd_bench.problems.logistic import Logistic
from dsgd_bench.problems.mlp import MLP
from dsgd_bench.problems.softmax import Softmax
from tests.support.paths import ROOT

Contents = dict[str, bytes]

RANDOM = np.random.default_rng(0)


def encode_idx(values: np.ndarray) -> bytes:
    """Write unsigned bytes in MNIST's IDX format."""
    header = struct.pack(f">BBBB{values.ndim}I", 0, 0, 8, values.ndim, *values.shape)
    return header + values.astype(np.uint8).tobytes()


def random_images(samples: int) -> tuple[np.ndarray, np.ndarray]:
    pixels = RANDOM.integers(256, size=(samples, 4, 3))
    pixels.flat[:2] = 0, 255
    return pixels, np.arange(samples) % 10


def small_mnist() -> tuple[Contents, list[np.ndarray]]:
    arrays = [*random_images(30), *random_images(12)]
    return dict(zip(IDX_NAMES, map(encode_idx, arrays), strict=True)), arrays


def small_cifar() -> tuple[Contents, list[np.ndarray]]:
    """Write six files of five images each; also return their pixels and labels."""
    contents, arrays = {}, []
    for name in CIFAR_NAMES:
        labels = RANDOM.integers(10, size=(5, 1))
        pixels = RANDOM.integers(256, size=(5, 3072))
        contents[name] = np.hstack([labels, pixels]).astype(np.uint8).tobytes()
        arrays += [pixels, labels[:, 0]]
    return contents, arrays


def make_tar(contents: Contents) -> bytes:
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w:gz") as archive:
        folder = tarfile.TarInfo(CIFAR_FOLDER)
        folder.type = tarfile.DIRTYPE
        archive.addfile(folder)
        for name, content in {"readme.html": b"by", **contents}.items():
            member = tarfile.TarInfo(f"{CIFAR_FOLDER}/{name}")
            member.size = len(content)
            archive.addfile(member, io.BytesIO(content))
    return packed.getvalue()


def make_archives(name: str, contents: Contents) -> Contents:
    if name == "cifar-10":
        return {"cifar-10-binary.tar.gz": make_tar(contents)}
    return {f"{file}.gz": gzip.compress(content) for file, content in contents.items()}


def published_files(contents: Contents) -> tuple[PublishedFile, ...]:
    return tuple(
        PublishedFile(name, hashlib.md5(content).hexdigest(), len(content))
        for name, content in contents.items()
    )


Publish = Callable[..., None]


@pytest.fixture(autouse=True)
def no_system_data_sets(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """Ignore data sets that are bundled with installed packages."""
    monkeypatch.setattr(catalog, "SYSTEM_FOLDER", tmp_path / "shared")


@pytest.fixture
def publish(monkeypatch: pytest.MonkeyPatch) -> Publish:
    """Return a function that replaces a published data set with a small one."""

    def published(name: str, contents: Contents, packed: Contents, **more: Any) -> None:
        changed = {
            "archives": published_files(packed),
            "files": published_files(contents),
            **more,
        }
        known = replace(catalog.DATA_SETS[name], **changed)
        monkeypatch.setitem(catalog.DATA_SETS, name, known)
        data.load_published.cache_clear()

    return published


def write_files(directory: Path, contents: Contents) -> None:
    directory.mkdir(parents=True, exist_ok=True)
    for name, content in contents.items():
        (directory / name).write_bytes(content)


def assert_holds_images(
    problem: Any, training: list[np.ndarray], held: list[np.ndarray]
) -> None:
    dataset = problem._data
    for inputs, labels, pixels, classes in (
        (dataset.inputs, dataset.labels, *training),
        (dataset.held_inputs, dataset.held_labels, *held),
    ):
        flat = pixels.reshape(len(pixels), -1)
        # one division in the element type: correct to half a unit in the last place
        np.testing.assert_allclose(inputs, flat / 255, rtol=1e-7)
        np.testing.assert_array_equal(labels, classes)
        assert inputs.dtype == problem.dtype
        assert labels.dtype == np.int64


@pytest.mark.parametrize("dtype", ["float32", "float64"])
@pytest.mark.parametrize("packed", [True, False], ids=["gz", "plain"])
@pytest.mark.parametrize("name", ["mnist", "fashion-mnist"])
def test_reads_idx_files_compressed_or_extracted(
    name: str, packed: bool, dtype: str, tmp_path: Path, publish: Publish
) -> None:
    contents, (*training, held, held_labels) = small_mnist()
    archives = make_archives(name, contents)
    publish(name, contents, archives)
    write_files(tmp_path / name, archives if packed else contents)
    problem = Softmax(data=name, folder=str(tmp_path), dtype=dtype)
    assert_holds_images(problem, training, [held, held_labels])
    assert problem.dimension == (12 + 1) * 10
    assert problem.samples == 30
    assert problem._data.inputs.min() == 0.0
    assert problem._data.inputs.max() == 1.0


@pytest.mark.parametrize("form", ["tar.gz", "folder", "subfolder"])
def test_reads_cifar_compressed_or_extracted(
    form: str, tmp_path: Path, publish: Publish
) -> None:
    contents, arrays = small_cifar()
    archives = make_archives("cifar-10", contents)
    publish("cifar-10", contents, archives)
    directory = tmp_path / "cifar-10"
    write_files(directory, archives if form == "tar.gz" else {})
    write_files(directory / (CIFAR_FOLDER if form == "subfolder" else ""), contents)
    if form == "tar.gz":
        for file in contents:
            (directory / file).unlink()
    problem = MLP(data="cifar-10", folder=str(tmp_path), hidden=(3,))
    training = [np.concatenate(arrays[k:10:2]) for k in (0, 1)]
    assert_holds_images(problem, training, arrays[10:])
    assert problem.dimension == 3072 * 3 + 3 + 3 * 10 + 10


def test_data_bytes_matches_array_sizes(tmp_path: Path, publish: Publish) -> None:
    contents, _ = small_mnist()
    publish("mnist", contents, make_archives("mnist", contents))
    write_files(tmp_path / "mnist", contents)
    for dtype, itemsize in (("float32", 4), ("float64", 8)):
        problem = Softmax(data="mnist", folder=str(tmp_path), dtype=dtype)
        assert problem.data_bytes == (30 + 12) * (12 * itemsize + 8)


def test_data_set_is_cached_across_seeds(tmp_path: Path, publish: Publish) -> None:
    contents, _ = small_mnist()
    publish("mnist", contents, make_archives("mnist", contents))
    write_files(tmp_path / "mnist", contents)
    first, second = (
        MLP(data="mnist", folder=str(tmp_path), seed=seed) for seed in (0, 1)
    )
    assert first._data is second._data
    with pytest.raises(ValueError, match="read-only"):
        first._data.inputs[0] = 1  # the shared array is read-only


def truncate(content: bytes) -> bytes:
    return content[:-1]


def flip_last_bit(content: bytes) -> bytes:
    return content[:-1] + bytes([content[-1] ^ 1])


def append_byte(content: bytes) -> bytes:
    return content + b"\0"


@pytest.mark.parametrize("damage", [truncate, flip_last_bit, append_byte])
@pytest.mark.parametrize("packed", [True, False], ids=["packed", "plain"])
@pytest.mark.parametrize("name", ["mnist", "cifar-10"])
def test_rejects_file_with_wrong_checksum(
    name: str, packed: bool, damage: Any, tmp_path: Path, publish: Publish
) -> None:
    contents, _ = small_mnist() if name == "mnist" else small_cifar()
    archives = make_archives(name, contents)
    publish(name, contents, archives)
    file = list(contents)[-1]
    broken = damage(contents[file])
    wrong = {**contents, file: broken}
    existing = make_archives(name, wrong) if packed else wrong
    write_files(tmp_path / name, existing)
    with pytest.raises(ConfigError) as caught:
        Softmax(data=name, folder=str(tmp_path))
    message = str(caught.value)
    for part in (
        str(tmp_path / name / list(existing)[-1]),
        file,
        hashlib.md5(broken).hexdigest(),
        f"{len(contents[file])} bytes and {hashlib.md5(contents[file]).hexdigest()}",
        f"dsgd-bench data fetch {name} --folder {tmp_path}",
        f"download {', '.join(archives)} from {catalog.DATA_SETS[name].url}",
    ):
        assert part in message
    assert "\n" not in message


def recompress(name: str, contents: Contents) -> Contents:
    """Recompress with a different header timestamp and a lower compression level."""
    if name == "cifar-10":
        archive = gzip.decompress(make_tar(contents))
        return {"cifar-10-binary.tar.gz": gzip.compress(archive, 1, mtime=1)}
    return {f"{k}.gz": gzip.compress(v, 1, mtime=1) for k, v in contents.items()}


@pytest.mark.parametrize("name", ["mnist", "fashion-mnist", "cifar-10"])
def test_accepts_recompressed_archive(
    name: str, tmp_path: Path, publish: Publish
) -> None:
    contents, _ = small_cifar() if name == "cifar-10" else small_mnist()
    publish(name, contents, make_archives(name, contents))
    others = recompress(name, contents)
    assert others != make_archives(name, contents)
    write_files(tmp_path / name, others)
    assert Softmax(data=name, folder=str(tmp_path)).samples in (25, 30)


def test_user_folder_takes_precedence_over_system_folder(
    tmp_path: Path, publish: Publish, capsys: pytest.CaptureFixture[str]
) -> None:
    name = "fashion-mnist"
    contents, _ = small_mnist()
    publish(name, contents, make_archives(name, contents))
    write_files(catalog.SYSTEM_FOLDER / name, recompress(name, contents))
    user_folder = tmp_path / "data"
    assert Softmax(data=name, folder=str(user_folder)).samples == 30
    dispatch.main(
        ["data", "fetch", name, "--folder", str(user_folder)]
    )  # needs no network access
    assert str(catalog.SYSTEM_FOLDER / name) in capsys.readouterr().out
    write_files(user_folder / name, {IDX_NAMES[0]: b""})
    data.load_published.cache_clear()
    with pytest.raises(ConfigError, match="data/fashion-mnist"):
        Softmax(data=name, folder=str(user_folder))


def test_does_not_extract_decompression_bomb(tmp_path: Path, publish: Publish) -> None:
    contents, _ = small_mnist()
    publish("mnist", contents, make_archives("mnist", contents))
    bomb = {IDX_NAMES[0]: bytes(100 * 2**20)}
    write_files(tmp_path / "mnist", make_archives("mnist", {**contents, **bomb}))
    limit = len(contents[IDX_NAMES[0]]) + catalog.SIZE_SLACK_BYTES
    with pytest.raises(ConfigError, match=f"has {limit} bytes"):
        Softmax(data="mnist", folder=str(tmp_path))


@pytest.mark.parametrize("name", ["mnist", "fashion-mnist", "cifar-10"])
def test_reports_missing_data_set(name: str, tmp_path: Path) -> None:
    with pytest.raises(ConfigError) as caught:
        Softmax(data=name, folder=str(tmp_path))
    message = str(caught.value)
    assert f"{tmp_path / name} has no " in message
    assert f"dsgd-bench data fetch {name} --folder {tmp_path}" in message
    assert catalog.DATA_SETS[name].url in message
    assert "\n" not in message


def test_names_the_one_missing_file(tmp_path: Path, publish: Publish) -> None:
    contents, _ = small_mnist()
    archives = make_archives("mnist", contents)
    publish("mnist", contents, archives)
    del archives[f"{IDX_NAMES[3]}.gz"]
    write_files(tmp_path / "mnist", archives)
    with pytest.raises(ConfigError, match=f"has no {IDX_NAMES[3]}, compressed or"):
        Softmax(data="mnist", folder=str(tmp_path))
    write_files(tmp_path / "mnist", {IDX_NAMES[3]: contents[IDX_NAMES[3]]})
    assert Softmax(data="mnist", folder=str(tmp_path)).samples == 30


PIXELS, LABELS = np.zeros((3, 4, 3)), np.array([0, 9, 1])

BROKEN_IDX = [
    (
        encode_idx(LABELS),
        encode_idx(LABELS),
        "i begins with 0x00000801, expected 0x00000803",
    ),
    (
        encode_idx(PIXELS),
        encode_idx(PIXELS),
        "l begins with 0x00000803, expected 0x00000801",
    ),
    (b"\x1f\x8b\x08", encode_idx(LABELS), "i begins with 0x1f8b08, expected"),
    (
        encode_idx(PIXELS)[:9],
        encode_idx(LABELS),
        "i ends within its header of 16 bytes",
    ),
    (
        truncate(encode_idx(PIXELS)),
        encode_idx(LABELS),
        "i holds 35 .*expected 36 for 3 x 4 x 3",
    ),
    (append_byte(encode_idx(PIXELS)), encode_idx(LABELS), "i holds 37 .*expected 36"),
    (encode_idx(PIXELS), truncate(encode_idx(LABELS)), "l holds 2 .*expected 3 for 3"),
    (encode_idx(PIXELS), encode_idx(LABELS[:2]), "l has 2 labels, expected 3"),
    (
        encode_idx(PIXELS),
        encode_idx(LABELS + 1),
        "l has a label 10, expected labels from 0 to 9",
    ),
]


@pytest.mark.parametrize(("pixels", "labels", "message"), BROKEN_IDX)
def test_rejects_malformed_idx(pixels: bytes, labels: bytes, message: str) -> None:
    with pytest.raises(formats.FormatError, match=message):
        formats.parse_idx_images(("i", pixels), ("l", labels))


def test_rejects_mixed_image_sizes(tmp_path: Path, publish: Publish) -> None:
    contents, _ = small_mnist()
    contents[IDX_NAMES[2]] = encode_idx(np.zeros((12, 2, 2)))
    publish("mnist", contents, {})
    write_files(tmp_path / "mnist", contents)
    with pytest.raises(ConfigError, match="4 pixels, expected 12"):
        Softmax(data="mnist", folder=str(tmp_path))


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (b"", "c is 0 bytes long, expected a multiple of 3073"),
        (bytes(3072), "c is 3072 bytes long"),
        (bytes(2 * 3073 + 1), "c is 6147 bytes long"),
        (bytes([10]) + bytes(3072), "c has a label 10"),
    ],
)
def test_rejects_malformed_cifar(content: bytes, message: str) -> None:
    with pytest.raises(formats.FormatError, match=message):
        formats.parse_cifar(content, "c")


@pytest.mark.parametrize("name", ["mnist", "cifar-10"])
@pytest.mark.parametrize(
    "damage", [lambda packed: packed[: len(packed) // 2], lambda _: b"no archive"]
)
def test_rejects_corrupt_archive(
    name: str, damage: Any, tmp_path: Path, publish: Publish
) -> None:
    contents, _ = small_mnist() if name == "mnist" else small_cifar()
    archives = make_archives(name, contents)
    file = next(iter(archives))
    archives[file] = damage(archives[file])
    # the checksum matches, so the reader must detect the corruption
    publish(name, contents, archives)
    write_files(tmp_path / name, archives)
    with pytest.raises(ConfigError, match=rf"{file} cannot be unpacked \("):
        Softmax(data=name, folder=str(tmp_path))


def test_checksums_are_well_formed_and_distinct() -> None:
    for data_set in catalog.DATA_SETS.values():
        files = [*data_set.archives, *data_set.files]
        assert all(len(bytes.fromhex(file.md5)) == 16 for file in files)
        assert len({file.md5 for file in files}) == len(files)
        assert all(file.nbytes > 0 for file in files)
        assert data_set.url.endswith("/")


def test_documentation_matches_catalog() -> None:
    text = (ROOT / "docs" / "data.md").read_text()
    for data_set in catalog.DATA_SETS.values():
        assert f"| `{data_set.name}` | {data_set.url} |" in text
        for file in data_set.archives:
            assert f"| {file.name} | {file.nbytes} | {file.md5} |" in text


def write_libsvm(path: Path, rows: np.ndarray, labels: Any) -> str:
    lines = [
        " ".join([f"{label:+d}", *(f"{k + 1}:{v!r}" for k, v in enumerate(row) if v)])
        for label, row in zip(labels, rows.tolist(), strict=True)
    ]
    path.write_text("\n".join(lines) + "\n")
    return str(path)


def sparse_rows(samples: int = 40, features: int = 6) -> np.ndarray:
    rows = RANDOM.standard_normal((samples, features))
    rows[RANDOM.random(rows.shape) < 0.5] = 0
    rows[0] = 1  # ensures that the last feature occurs
    return rows


@pytest.mark.parametrize("pair", [(-1, 1), (0, 1), (1, 2), (3, 8)])
@pytest.mark.slow
def test_libsvm_labels_become_signs(pair: tuple[int, int], tmp_path: Path) -> None:
    rows = sparse_rows()
    signs = np.where(RANDOM.random(len(rows)) < 0.5, -1, 1)
    file = write_libsvm(tmp_path / "small", rows, np.where(signs > 0, pair[1], pair[0]))
    problem = Logistic(file=file, dtype="float64")
    dataset = problem._data
    assert problem.samples == 34, "a sixth is held out"
    assert problem.dimension == 7
    inputs = np.vstack([dataset.inputs, dataset.held_inputs])
    classes = np.concatenate([dataset.labels, dataset.held_labels])
    actual = sorted(map(tuple, np.column_stack([inputs, 2 * classes - 1])))
    assert actual == sorted(map(tuple, np.column_stack([rows, signs])))
    np.testing.assert_array_equal(problem._signs, 2 * dataset.labels - 1)
    held = len(dataset.held_inputs)
    nbytes = 8 * (34 * 6 + 34 + held * 6 + held)  # inputs and labels of both splits
    assert problem.data_bytes == nbytes + 8 * 34


@pytest.mark.slow
def test_libsvm_split_is_deterministic(tmp_path: Path) -> None:
    rows = sparse_rows()
    file = write_libsvm(tmp_path / "small", rows, np.arange(len(rows)) % 2)
    first = Logistic(file=file, seed=0)
    data._cached_libsvm.cache_clear()
    second = Logistic(file=file, seed=5)
    assert first._data is not second._data
    np.testing.assert_array_equal(first._data.inputs, second._data.inputs)


def test_reads_compressed_libsvm(tmp_path: Path) -> None:
    plain = write_libsvm(tmp_path / "small", sparse_rows(), np.arange(40) % 2)
    packed = tmp_path / "small.gz"
    packed.write_bytes(gzip.compress(Path(plain).read_bytes()))
    first, second = Logistic(file=plain), Logistic(file=str(packed))
    np.testing.assert_array_equal(first._data.inputs, second._data.inputs)


def test_rejects_multiclass_file_that_softmax_accepts(
    tmp_path: Path,
) -> None:
    file = write_libsvm(tmp_path / "three", sparse_rows(), np.arange(40) % 3 + 1)
    problem = Softmax(file=file)
    assert problem.dimension == (6 + 1) * 3
    assert set(problem.labels.tolist()) == {0, 1, 2}
    with pytest.raises(ConfigError, match=r"3 classes.*use softmax"):
        Logistic(file=file)


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (b"", "LIBSVM|class"),
        (b"+1 1:0.5 2:\n-1 1:1\n", "cannot be read as LIBSVM"),
        (b"+1 1:0.5 2:x\n-1 1:1\n", "cannot be read as LIBSVM"),
        (b"\x00\x01\xff", "cannot be read as LIBSVM"),
        (b"+1 1:1\n+1 1:2\n", "has 1 class, expected two or more"),
        (b"0.25 1:1\n0.5 1:2\n", "labels that are not integers"),
        (b"+1 1:nan\n-1 1:2\n", "values that are not finite"),
    ],
)
def test_rejects_malformed_libsvm(content: bytes, message: str, tmp_path: Path) -> None:
    path = tmp_path / "broken"
    path.write_bytes(content)
    with pytest.raises(ConfigError, match=message) as caught:
        Logistic(file=str(path))
    assert str(path) in str(caught.value)


@pytest.mark.parametrize(
    "digits", ["2147483648", "4294967297", "9" * 20, "1" * 5000], ids=len
)
@pytest.mark.parametrize("pack", [bytes, gzip.compress], ids=["plain", "gz"])
def test_oversized_libsvm_index_names_file_and_line(
    digits: str, pack: Any, tmp_path: Path
) -> None:
    path = tmp_path / ("wide.gz" if pack is gzip.compress else "wide")
    path.write_bytes(pack(f"+1 1:1 # {10**30}:1\n-1 2:0.5 {digits}:1\n".encode()))
    with pytest.raises(ConfigError) as caught:
        Logistic(file=str(path))
    message = str(caught.value)
    assert f"{path} has the index {digits[:20]}" in message
    assert "at line 2, but the maximum is 2147483647" in message
    assert len(message) < 400


def test_rejects_libsvm_path_that_is_a_device() -> None:
    with pytest.raises(ConfigError, match="/dev/zero is not a regular file"):
        Logistic(file="/dev/zero")


def test_rejects_truncated_compressed_libsvm(tmp_path: Path) -> None:
    plain = write_libsvm(tmp_path / "small", sparse_rows(), np.arange(40) % 2)
    packed = tmp_path / "small.gz"
    packed.write_bytes(gzip.compress(Path(plain).read_bytes())[:-20])
    with pytest.raises(ConfigError, match=r"small\.gz cannot be read as LIBSVM"):
        Logistic(file=str(packed))


def test_reports_missing_libsvm_file(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="nothing does not exist; problem setting"):
        Logistic(file=str(tmp_path / "nothing"))


def test_rejects_libsvm_too_large_for_dense_rows(
    tmp_path: Path,
) -> None:
    path = tmp_path / "wide"
    lines = [f"{(-1) ** k:+d} {2**20}:1" for k in range(1024)]
    path.write_text("\n".join(lines) + "\n")
    with pytest.raises(ConfigError, match=r"1024 samples of 1048576 .* 4 GiB .* 2 GiB"):
        Logistic(file=str(path))


@pytest.mark.parametrize(
    ("build", "message"),
    [
        (partial(Logistic, data="mnist"), "digits, generated.*softmax"),
        (partial(Logistic, file="f", data="generated"), "two data sources"),
        (partial(Softmax, file="f", samples=9), "only to generated data"),
        (partial(Softmax, folder="elsewhere"), "folder .*remove it"),
        (partial(Softmax, data="mnist", classes=3), "only to generated data"),
        (partial(MLP, data="minst"), "digits, generated, mnist, fashion-mnist, cifar"),
    ],
)
def test_rejects_settings_without_effect(build: Any, message: str) -> None:
    with pytest.raises(ConfigError, match=message):
        build()


def shards_of(problem: Logistic, shards_by: str) -> list[Batches]:
    """Return the batches of four ranks."""
    return [
        Batches(problem, ranks=4, rank=rank, batch=32, shards_by=shards_by, alpha=0.2)
        for rank in range(4)
    ]


def test_iid_epoch_of_libsvm_data_has_every_sample_once() -> None:
    problem = Logistic()
    shards = shards_of(problem, "even")
    seen = [s.indices(k) for s in shards for k in range(s.rounds)]
    assert sorted(np.concatenate(seen)) == list(range(problem.samples))


def test_non_iid_shards_partition_logistic_samples() -> None:
    problem = Logistic()
    parts = [s._shard for s in shards_of(problem, "dirichlet")]
    assert sorted(np.concatenate(parts)) == list(range(problem.samples))
    # an IID split gives about 0.5 per shard, with a standard deviation of 0.03
    odd = [problem.labels[part].mean() for part in parts]
    assert max(odd) - min(odd) > 0.3


def test_evaluation_matches_formula() -> None:
    problem = Logistic(dtype="float64", regularization=0.01)
    known = data.load_digits(np.dtype(np.float64))
    x = 0.1 * np.random.default_rng(1).standard_normal(problem.dimension)
    y = np.where(known.labels % 2 == 1, 1, -1)
    margins = y * (known.inputs @ x[:-1] + x[-1])
    loss = np.log(1 + np.exp(-margins)).mean() + 0.005 * x @ x
    guesses = known.held_inputs @ x[:-1] + x[-1] > 0
    evaluation = problem.evaluate([x])[0]
    assert evaluation.loss == pytest.approx(loss, rel=1e-12)
    assert evaluation.accuracy == (guesses == (known.held_labels % 2 == 1)).mean()
    start = problem.evaluate([problem.initial()])[0]
    assert start.loss == pytest.approx(np.log(2), rel=1e-12)


def test_large_margins_do_not_overflow() -> None:
    problem = Logistic(regularization=0.0, data="generated", samples=50)
    x = problem.initial()
    x[-1] = 1e15  # every sample is predicted to be of the second class
    g = np.empty_like(x)
    with np.errstate(all="raise", under="ignore"):
        loss = problem.gradient(x, np.arange(50), g)
    wrong = np.mean(problem.labels == 0)
    assert loss == pytest.approx(1e15 * wrong, rel=1e-6)
    assert g[-1] == pytest.approx(wrong, rel=1e-6)


class QuietHandler(SimpleHTTPRequestHandler):
    def log_message(self, *_: object) -> None:
        pass


@pytest.fixture
def server(tmp_path: Path) -> Iterator[tuple[str, Path]]:
    """Return the address and the root directory of a local web server."""
    folder = tmp_path / "web"
    folder.mkdir()
    handler = partial(QuietHandler, directory=str(folder))
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as web:
        thread = threading.Thread(target=web.serve_forever)
        thread.start()
        yield f"http://127.0.0.1:{web.server_port}/", folder
        web.shutdown()
        thread.join()


@pytest.fixture
def serve_data_set(
    server: tuple[str, Path], publish: Publish, monkeypatch: pytest.MonkeyPatch
) -> Callable[[str], Contents]:
    """Return a function that publishes a small data set on the web server."""
    monkeypatch.setenv("NO_PROXY", "127.0.0.1")
    monkeypatch.chdir(server[1].parent)

    def offer(name: str) -> Contents:
        contents, _ = small_mnist() if name == "mnist" else small_cifar()
        archives = make_archives(name, contents)
        publish(name, contents, archives, url=server[0])
        write_files(server[1], archives)
        return archives

    return offer


@pytest.mark.parametrize("name", ["mnist", "cifar-10"])
@pytest.mark.slow
def test_fetched_data_set_is_usable(
    name: str, serve_data_set: Any, capsys: pytest.CaptureFixture[str]
) -> None:
    archives = serve_data_set(name)
    assert dispatch.main(["data", "list"]) == 0
    assert "intact" not in capsys.readouterr().out
    assert dispatch.main(["data", "fetch", name]) == 0
    printed = capsys.readouterr()
    assert printed.out == f"{name} is complete in data/{name}\n"
    assert all(f"downloading {file}, " in printed.err for file in archives)
    assert Softmax(data=name).samples in (30, 25)
    assert {path.name for path in Path("data", name).iterdir()} == set(archives)
    assert dispatch.main(["data", "list"]) == 0
    assert capsys.readouterr().out.count("intact") == 1


def test_downloads_only_missing_or_corrupt_files(
    serve_data_set: Any, capsys: pytest.CaptureFixture[str]
) -> None:
    archives = serve_data_set("mnist")
    missing, broken, *intact = archives
    write_files(Path("here/mnist"), {file: archives[file] for file in intact})
    write_files(Path("here/mnist"), {broken: b"half of it"})
    assert dispatch.main(["data", "list", "--folder", "here"]) == 0
    assert "10 bytes" in capsys.readouterr().out
    assert dispatch.main(["data", "fetch", "mnist", "--folder", "here"]) == 0
    message = capsys.readouterr().err
    assert {file for file in archives if file in message} == {missing, broken}
    assert Path("here/mnist", broken).read_bytes() == archives[broken]


@pytest.mark.parametrize("damage", [truncate, flip_last_bit])
def test_failed_download_leaves_no_file(
    damage: Any,
    serve_data_set: Any,
    server: tuple[str, Path],
    capsys: pytest.CaptureFixture[str],
) -> None:
    archives = serve_data_set("cifar-10")
    ((name, content),) = archives.items()
    write_files(server[1], {name: damage(content)})
    assert dispatch.main(["data", "fetch", "cifar-10"]) == cli.USAGE_ERROR
    message = capsys.readouterr().err
    assert "hash" in message
    assert "Traceback" not in message
    assert not list(Path("data/cifar-10").iterdir())


def test_reports_file_missing_on_server(
    serve_data_set: Any, server: tuple[str, Path], capsys: pytest.CaptureFixture[str]
) -> None:
    (name,) = serve_data_set("cifar-10")
    (server[1] / name).unlink()
    assert dispatch.main(["data", "fetch", "cifar-10"]) == cli.USAGE_ERROR
    assert f"{server[0]}{name} could not be downloaded (404" in capsys.readouterr().err


def test_connection_error_gives_manual_instructions(
    serve_data_set: Any, capsys: pytest.CaptureFixture[str], publish: Publish
) -> None:
    archives = serve_data_set("mnist")
    nowhere = "http://127.0.0.1:9/"  # the discard port, with no listener
    publish("mnist", {}, archives, url=nowhere)
    assert dispatch.main(["data", "fetch", "mnist"]) == cli.USAGE_ERROR
    message = capsys.readouterr().err
    assert f"{nowhere}{next(iter(archives))} could not be downloaded (" in message
    assert f"download {', '.join(archives)} from {nowhere} into data/mnist" in message
    assert message.count("\n") == 1
    assert not list(Path("data/mnist").iterdir())


def test_missing_pooch_gives_manual_instructions(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setitem(sys.modules, "pooch", None)
    with pytest.raises(
        ConfigError, match=r"'dsgd-bench\[data\]', or download train-im"
    ):
        fetch.fetch(catalog.find("mnist"), tmp_path, lambda _: None)


def test_unknown_data_set_error_lists_known_names(
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert dispatch.main(["data", "fetch", "imagenet"]) == cli.USAGE_ERROR
    assert "mnist, fashion-mnist, cifar-10" in capsys.readouterr().err


def test_missing_data_does_not_import_network_modules() -> None:
    script = """
import sys
NETWORK = {"pooch", "requests", "dsgd_bench.problems.fetch"}
from dsgd_bench.errors import ConfigError
from dsgd_bench.problems.softmax import Softmax
import dsgd_bench.study.rank_process, dsgd_bench.trial.worker
try:
    Softmax(data="mnist", folder="/nowhere")
except ConfigError:
    sys.exit(bool(NETWORK & set(sys.modules)))
sys.exit(2)
"""
    subprocess.run([sys.executable, "-c", script], check=True, timeout=60)


STUDY = """
[study]
ranks = 2
budget = { steps = 3 }
[problem]
kind = "softmax"
data = "mnist"
[[algorithm]]
kind = "allreduce"
"""


@pytest.mark.parametrize("command", ["plan", "run"])
def test_study_with_missing_data_is_rejected_before_launch(
    command: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("study.toml").write_text(STUDY)
    assert dispatch.main([command, "study.toml"]) == cli.USAGE_ERROR
    assert "dsgd-bench data fetch mnist --folder data" in capsys.readouterr().err
    assert not Path("results").exists()

"""Published data sets: loading from a folder, and checksum validation."""

import gzip
import hashlib
import pickle
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from dsgd_bench import cli
from dsgd_bench.cli import dispatch
from dsgd_bench.errors import ConfigError
from dsgd_bench.problems import catalog, data, foldoc
from dsgd_bench.problems.catalog import CIFAR_FOLDER, IDX_NAMES
from dsgd_bench.problems.mlp import MLP
from dsgd_bench.problems.resnet20 import ResNet20
from dsgd_bench.problems.softmax import Softmax
from tests.support.paths import ROOT
from tests.support.workloads.data_sets import (
    Contents,
    Publish,
    append_byte,
    encode_idx,
    flip_last_bit,
    make_archives,
    make_tar,
    published_files,
    small_cifar,
    small_mnist,
    truncate,
    write_files,
)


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


def test_rejects_mixed_image_sizes(tmp_path: Path, publish: Publish) -> None:
    contents, _ = small_mnist()
    contents[IDX_NAMES[2]] = encode_idx(np.zeros((12, 2, 2)))
    publish("mnist", contents, {})
    write_files(tmp_path / "mnist", contents)
    with pytest.raises(ConfigError, match="4 pixels, expected 12"):
        Softmax(data="mnist", folder=str(tmp_path))


def test_checksums_are_well_formed_and_distinct() -> None:
    for data_set in catalog.DATA_SETS.values():
        files = [*data_set.archives, *data_set.files]
        assert all(len(bytes.fromhex(file.md5)) == 16 for file in files)
        assert len({file.md5 for file in files}) == len(files)
        assert all(file.nbytes > 0 for file in files)
        assert data_set.url.endswith("/")


def test_documentation_matches_the_reference_text() -> None:
    text = (ROOT / "docs/reference/data.md").read_text()
    assert foldoc.URLS[0] in text
    assert f"| {foldoc.PACKAGE_NAME} | {foldoc.PACKAGE_SHA256} |" in text
    assert f"| {foldoc.FILE_NAME} | {foldoc.FILE_SHA256} |" in text


def test_unknown_data_set_error_lists_known_names(
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert dispatch.main(["data", "fetch", "imagenet"]) == cli.USAGE_ERROR
    assert "mnist, fashion-mnist, cifar-10" in capsys.readouterr().err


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


@pytest.mark.parametrize("subfolder", ["cifar-10", ""])
@pytest.mark.parametrize("packed", [True, False])
def test_reads_and_checks_the_python_version_of_cifar(
    packed: bool, subfolder: str, tmp_path: Path, publish: Publish
) -> None:
    _, arrays = small_cifar()
    pixels, labels = arrays[::2], arrays[1::2]
    contents = {
        name: pickle.dumps({b"data": pixels[k], b"labels": labels[k].tolist()}, 2)
        for k, name in enumerate(catalog.CIFAR_PYTHON_NAMES)
    }
    python = replace(catalog._CIFAR_PYTHON, files=published_files(contents))
    publish("cifar-10", {}, {}, other_format=python)

    def write_and_load() -> Softmax:
        folder = tmp_path / subfolder
        if packed:
            write_files(folder, {"cifar-10-python.tar.gz": make_tar(contents)})
        else:
            write_files(folder / "cifar-10-batches-py", contents)
        data.load_published.cache_clear()
        return Softmax(data="cifar-10", folder=str(tmp_path))

    training = [np.vstack(pixels[:-1]), np.hstack(labels[:-1])]
    assert_holds_images(write_and_load(), training, arrays[-2:])
    contents["test_batch"] = flip_last_bit(contents["test_batch"])
    with pytest.raises(ConfigError, match=r"test_batch.* MD5"):
        write_and_load()


def test_normalization_uses_the_channels_of_the_training_images(
    tmp_path: Path, publish: Publish
) -> None:
    contents, _ = small_cifar()
    publish("cifar-10", contents, {})
    write_files(tmp_path / "cifar-10", contents)
    plain = ResNet20(data="cifar-10", folder=str(tmp_path))._data
    found = ResNet20(data="cifar-10", folder=str(tmp_path), normalization=True)._data
    planes = plain.inputs.reshape(-1, 3, 1024)
    mean, deviation = planes.mean((0, 2)).repeat(1024), planes.std((0, 2)).repeat(1024)
    assert planes.min() == 0
    for name in ("inputs", "held_inputs"):
        expected = (getattr(plain, name) - mean) / deviation
        np.testing.assert_allclose(getattr(found, name), expected, atol=1e-5)

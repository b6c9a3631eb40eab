"""The image recipes: their data, their augmentation, and their equality with DDP."""

import json
import os
import pickle
import random
import re
import shutil
import tarfile
from pathlib import Path

import numpy as np
import pytest
from PIL import Image

import dsgd_bench as db
from dsgd_bench.cli import dispatch
from dsgd_bench.config import read_study
from dsgd_bench.errors import ConfigError
from dsgd_bench.problems import PROBLEMS, first_rank
from dsgd_bench.problems.recipes import image_folder, transforms
from dsgd_bench.problems.recipes.factory import read_images
from dsgd_bench.problems.recipes.image_sets import ImageArray, ImageData
from dsgd_bench.trace.reader import open_trace
from tests.support import emulated_cuda
from tests.support.processes.user_scripts import run_module, run_script
from tests.support.studies.standard_runs import as_options
from tests.support.workloads import image_folders
from tests.support.workloads.image_folders import (
    SHORT_FORM,
    write_cifar,
    write_image_folder,
)

torch = pytest.importorskip("torch", reason="PyTorch is not installed")

FIRST, SECOND = "n00000000", "n00000001"


@pytest.fixture
def folder(tmp_path):
    return write_image_folder(tmp_path / "images")


def empty(folder):
    shutil.rmtree(folder)
    folder.mkdir()


def flatten(folder):
    for path in sorted(folder.glob("*/*")):
        path.rename(folder / f"{path.parent.name}_{path.name}")
    for name in (FIRST, SECOND):
        (folder / name).rmdir()


def truncate(path):
    path.write_bytes(path.read_bytes()[:700])


FAULTS = {
    "images, which does not exist": shutil.rmtree,
    "images has neither a folder train nor": empty,
    "images has no validation folder": lambda root: shutil.rmtree(root / "val"),
    "train has no class folders": lambda root: empty(root / "train"),
    f"val/{SECOND} has no images": lambda root: empty(root / "val" / SECOND),
    "val has 6 images but no class folders": lambda root: flatten(root / "val"),
    f"({FIRST} is only in train)": lambda root: shutil.rmtree(root / "val" / FIRST),
    "(cat is only in val)": lambda root: (root / "val/cat").mkdir(),
    "3.JPEG cannot be decoded (image file is truncated": lambda root: truncate(
        root / "train" / FIRST / "3.JPEG"
    ),
    "x.jpg cannot be decoded (unknown format)": lambda root: (
        root / "val" / FIRST / "x.jpg"
    ).touch(),
    "x.png cannot be decoded (No such file": lambda root: (
        root / "val" / FIRST / "x.png"
    ).symlink_to("nowhere"),
}


@pytest.mark.ci
@pytest.mark.parametrize("message", FAULTS)
def test_plan_names_the_fault_of_a_folder(message, folder, capsys):
    FAULTS[message](folder)
    options = as_options((*SHORT_FORM, f"problem.path={folder}"))
    assert dispatch.main(["plan", "resnet50-imagenet", *options]) == 2
    (line,) = capsys.readouterr().err.splitlines()
    assert message in line


def test_plan_names_ignored_images_once(folder, capsys):
    for part in ("train", "val"):
        shutil.copy(folder / part / FIRST / "0.JPEG", folder / part / "loose.JPEG")
    options = as_options((*SHORT_FORM, f"problem.path={folder}", "study.repeats=2"))
    assert dispatch.main(["plan", "resnet50-imagenet", *options]) == 0
    assert capsys.readouterr().err.count("loose.JPEG is ignored") == 2


@pytest.mark.slow
@pytest.mark.ci
def test_a_study_continues_on_a_copy_without_its_damaged_image(folder, monkeypatch):
    monkeypatch.chdir(folder.parent)
    changes = *SHORT_FORM, "algorithm.kind=allreduce", "study.budget.epochs=1"
    changes += "compute.mode=emulated", "compute.seconds=0.01", "compute.loaders=0"
    first = db.simulate(
        read_study("resnet20-cifar10", [*changes, "problem.path=images"])
    )
    folder.rename("scratch")
    Path("scratch/train", FIRST, "3.JPEG").unlink()
    changes += "problem.path=scratch/", "study.repeats=2"
    both = db.simulate(read_study("resnet20-cifar10", changes))
    assert first.traces.keys() < both.traces.keys()
    assert [trace.epoch_samples for trace in both.traces.values()] == [16, 16]
    ((group,),) = (study.groups for study in both.report.studies)
    assert len(group.runs) == 2


def test_a_path_at_the_wrong_level_gets_the_right_one(folder):
    for path in (folder / "train", folder / "val", folder.parent):
        with pytest.raises(ConfigError, match=f"probably {re.escape(str(folder))}$"):
            read_images(path)


def test_decodes_what_real_folders_contain_and_skips_the_rest(folder):
    empty(odd := folder / "train" / FIRST)
    gray = Image.new("L", (9, 5), 100)
    gray.save(odd / "gray.JPEG")
    gray.convert("CMYK").save(odd / "cmyk.JPEG")
    gray.convert("RGBA").save(odd / "png.JPEG", "PNG")
    Image.new("I;16", (9, 5), 100 * 256).save(odd / "deep.png")
    (odd / "images").mkdir()
    gray.convert("P").save(odd / "images" / os.fsdecode(b"caf\xe9.png"))
    for name in (".DS_Store", "._gray.JPEG", "Thumbs.db", "boxes.txt"):
        (odd / name).write_bytes(b"\0")
        (folder / "train" / name).write_bytes(b"\0")
    (folder / "train" / ".ipynb_checkpoints").mkdir()
    train, _, classes = read_images(folder)
    assert (classes, train.labels.tolist()) == (2, [0] * 5 + [1] * 8)
    for index in range(5):
        np.testing.assert_allclose(train.image(index), np.full((5, 9, 3), 100), atol=2)


def test_only_the_first_rank_lists_a_folder(folder, monkeypatch):
    sent = []

    def gather(value):
        sent.append(pickle.dumps(value))
        return [pickle.loads(sent[0])]

    with first_rank.shared_with(0, gather):
        first = read_images(folder)
    monkeypatch.delattr(image_folder, "_entries")
    with first_rank.shared_with(1, gather):
        second = read_images(folder)
    assert second.validation.image(5) == first.validation.image(5)


@pytest.mark.parametrize("python", [True, False])
def test_cifar_is_found_in_every_published_form(python, tmp_path):
    name = "cifar-10-batches-py" if python else "cifar-10-batches-bin"
    pixels, labels = write_cifar(batches := tmp_path / "a" / name, python=python)
    archive = (
        tmp_path / "b/cifar-10" / f"cifar-10-{'python' if python else 'binary'}.tar.gz"
    )
    archive.parent.mkdir(parents=True)
    with tarfile.open(archive, "w:gz") as file:
        file.add(batches, name)
    for path in (batches, batches.parent, archive, archive.parent, tmp_path / "b"):
        train, validation, classes = read_images(path)
        assert (classes, train.labels.tolist()) == (10, labels[:50].tolist())
        np.testing.assert_array_equal(
            validation.image(3), pixels[53].transpose(1, 2, 0)
        )
    assert read_images(batches, 2).train.labels.tolist() == [0, 1] * 5
    truncate(archive)
    with pytest.raises(ConfigError, match="cannot be unpacked"):
        read_images(archive)
    truncate(last := max(batches.iterdir()))
    with pytest.raises(ConfigError, match=f"^{last.name} in "):
        read_images(batches)
    last.unlink()
    with pytest.raises(ConfigError, match=f"has no {last.name}:"):
        read_images(batches)


def test_a_cifar_batch_may_hold_only_arrays(tmp_path):
    write_cifar(tmp_path / "cifar", python=True)
    (tmp_path / "cifar/test_batch").write_bytes(pickle.dumps({"data": Path()}))
    with pytest.raises(ConfigError, match="it refers to pathlib"):
        read_images(tmp_path / "cifar")


def coordinates(width, height):
    """Return an image whose red and green values are each pixel's column and row."""
    columns, rows = np.meshgrid(np.arange(width), np.arange(height))
    return Image.fromarray(np.dstack([columns, rows, 0 * rows + 255]).astype(np.uint8))


def test_random_resized_crops_cover_their_areas_ratios_and_flips():
    random.seed(0)
    image = coordinates(250, 250)
    crops = [
        np.array(transforms.random_resized_crop(image, 50), int) for _ in range(400)
    ]
    widths = np.array([crop[0, -1, 0] - crop[0, 0, 0] for crop in crops]) * 50 / 49
    heights = np.array([crop[-1, 0, 1] - crop[0, 0, 1] for crop in crops]) * 50 / 49
    areas, ratios = abs(widths) * heights / 250**2, abs(widths) / heights
    assert (areas.min(), areas.max()) == pytest.approx((0.08, 1), rel=0.1)
    assert (ratios.min(), ratios.max()) == pytest.approx((3 / 4, 4 / 3), rel=0.03)
    assert np.mean(widths < 0) == pytest.approx(0.5, abs=0.1)
    assert transforms.random_resized_crop(coordinates(250, 1), 50).size == (50, 50)


def test_padded_crops_shift_by_up_to_four_pixels():
    random.seed(0)
    crops = [
        np.array(transforms.padded_crop(coordinates(32, 32), 32), int)
        for _ in range(200)
    ]
    assert {crop[16, 16, 1] - 16 for crop in crops} == set(range(-4, 5))
    assert {crop[16, 17, 0] - crop[16, 16, 0] for crop in crops} == {-1, 1}
    assert min((crop[..., 2] > 0).sum() for crop in crops) == 28 * 28


def test_validation_takes_the_central_224_of_256_pixels():
    image = coordinates(256, 256)
    assert transforms.center_crop(image, 224) == image.crop((16, 16, 240, 240))
    assert transforms.central_square(image, 256) == image


@pytest.mark.parametrize("model", ["resnet50", "resnet20"])
def test_a_validation_sample_is_its_center_crop_under_any_seed(model):
    from dsgd_bench.problems.recipes import problem

    # Neither recipe resizes these images, and red and green give a pixel's place.
    width, height, side = (300, 256, 224) if model == "resnet50" else (32, 32, 32)
    pixels = np.asarray(coordinates(width, height))
    images = ImageArray(pixels[None], np.zeros(1, np.int64))
    data = ImageData(images, images, 2)
    workload, _ = problem.image_workload(problem.RECIPES[model], data)
    top, left = (height - side) // 2, (width - side) // 2
    center = pixels[top : top + side, left : left + side].transpose(2, 0, 1)
    for seed in range(5):
        random.seed(seed)
        np.testing.assert_array_equal(workload.validation[0][0], center)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("model", "size"), [("resnet50", 25_557_032), ("resnet20", 269_722)]
)
def test_a_recipe_has_the_published_number_of_parameters(model, size, tmp_path):
    classes, features = (1000, 2048) if model == "resnet50" else (10, 64)
    write_cifar(tmp_path / "cifar", python=False)
    problem = PROBLEMS["images"](model=model, path=str(tmp_path / "cifar"))
    assert problem.dimension + (classes - 10) * (features + 1) == size


def test_the_imagenet_recipe_has_the_papers_batch_and_rate_on_32_nodes():
    trials = read_study("resnet50-imagenet", ["study.nodes=32"], node_sizes=[8]).trials
    assert {(t.ranks, t.problem.batch) for t in trials} == {(32, 256)}
    assert trials[0].optimizer.scaled_lr(32 * 256) == pytest.approx(3.2)


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_all_reduce_has_the_losses_of_plain_ddp(dsgd_bench, folder):
    changes = *SHORT_FORM, f"problem.path={folder}", "compute.loaders=1"
    changes += "study.budget.epochs=7", "optimizer.reference_batch=4"
    changes += "algorithm.kind=allreduce-bucketed", "problem.dtype=float64"
    changes += ("measure.evaluate_every=4",)
    process = dsgd_bench.in_job(2, "run", "resnet50-imagenet", *as_options(changes))
    assert process.returncode == 0, process.stdout + process.stderr
    (path,) = dsgd_bench.folder.glob("results/*/*/trace.h5")
    script = Path(image_folders.__file__).with_name("plain_ddp.py")
    ddp = run_script(
        2,
        script,
        path,
        folder / "store",
        cwd=folder,
        warm=True,
        GLOO_SOCKET_IFNAME="lo",
    )
    assert ddp.returncode == 0, ddp.stderr
    losses = open_trace(path)["loss"]
    assert losses.shape == (2, 14)
    np.testing.assert_allclose(losses, json.loads(ddp.stdout), rtol=1e-6, atol=1e-9)


@pytest.mark.slow
@pytest.mark.timeout(660)
def test_cifar_trains_on_gpus_with_loaders_and_balancing(tmp_path):
    reason = emulated_cuda.why_unavailable()
    if reason and torch.cuda.device_count() < 2:
        pytest.skip(f"there are fewer than two GPUs, and {reason}")
    write_cifar(tmp_path / "cifar", python=True)
    changes = *SHORT_FORM, f"problem.path={tmp_path}/cifar", "compute.device=cuda"
    changes += "study.budget.epochs=1", "algorithm.kind=allreduce-balanced"
    changes += ("slowdown={kind='constant', ranks=[0], factor=4, mode='added'}",)
    options = "--results", tmp_path, *as_options((*changes, "measure.snapshots=3"))
    run_module(2, "dsgd_bench", "run", "resnet20-cifar10", *options, on_gpus=True)
    (path,) = tmp_path.glob("*/*/trace.h5")
    trace = open_trace(path)
    assert (trace["samples"].sum(axis=0) == 8).all()
    assert (trace["loading"] > 0).all()
    assert np.isfinite(trace["loss_of_mean"]).all()

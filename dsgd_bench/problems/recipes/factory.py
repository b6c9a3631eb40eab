"""Settings of the ``images`` problem kind, which imports PyTorch only when built."""

import hashlib
import os
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Literal

from msgspec import Meta

from dsgd_bench.arrays import HOST, Device
from dsgd_bench.errors import ConfigError
from dsgd_bench.problems import first_rank
from dsgd_bench.problems.base import Problem, check_at_least, parse_dtype

if TYPE_CHECKING:
    from dsgd_bench.problems.recipes.image_sets import ImageData

ImageSide = Annotated[int, Meta(ge=0, le=1024)]
NetworkWidth = Annotated[int, Meta(ge=0, le=256)]  # planning builds the whole network
ClassLimit = Annotated[int, Meta(ge=0, le=100_000)]


def make_image_problem(  # noqa: PLR0913 (every setting is an argument)
    *,
    model: Literal["resnet50", "resnet20"] = "resnet50",
    path: str = "",
    classes: ClassLimit = 0,
    side: ImageSide = 0,
    width: NetworkWidth = 0,
    seed: int = 0,
    dtype: str = "float32",
    device: Device = HOST,
) -> Problem:
    """ResNet-50 or ResNet-20 on an image folder or CIFAR-10, with augmentation.

    Parameters
    ----------
    model : str
        ``"resnet50"``, with random resized crops and flips, or ``"resnet20"``, with
        padded crops and flips.
    path : str
        A folder with ``train/CLASS/`` and ``val/CLASS/``, or the folder or archive of
        CIFAR-10 in its binary or Python version.
    classes : int
        Number of classes to use, in sorted order; 0 uses all.
    side : int
        Side of the cropped images in pixels; 0 means 224 for ResNet-50 and 32 for
        ResNet-20.
    width : int
        Channels of the first stage; 0 means 64 for ResNet-50 and 16 for ResNet-20.
    seed : int
        Seed of the initial model and of the augmentation.
    dtype : str
        ``"float32"`` or ``"float64"``.
    device : Device
        Device that stores the model and computes the gradients.

    Raises
    ------
    ConfigError
        If PyTorch or Pillow is missing, or the data are missing or damaged.
    """
    check_at_least(2, classes=classes or 2)
    if not os.path.exists(root := Path(os.path.expanduser(path))) or not path:  # noqa: PTH110, PTH111 (Path's may raise)
        fault = f"is {path}, which does not exist" if path else "is not set"
        raise ConfigError(
            f"problem.path {fault}: name the image folder, or the folder or archive "
            "of CIFAR-10, with --set problem.path=PATH"
        )
    try:
        from dsgd_bench.problems.recipes import problem
    except (ImportError, OSError) as error:  # OSError: a shared library is missing
        raise ConfigError(
            "problem.kind = 'images' needs PyTorch and Pillow, which cannot be loaded "
            f"({error}): pip install torch pillow"
        ) from None
    recipe = problem.RECIPES[model].resized(side, width)
    data = read_images(root, classes)
    return problem.ImageProblem(recipe, data, seed, parse_dtype(dtype), device)


def read_images(path: Path, classes: int = 0) -> "ImageData":
    """Read CIFAR-10 or list an image folder; within a job, only rank 0 lists it."""
    from dsgd_bench.problems.recipes import cifar, image_folder

    if os.path.isdir(path / image_folder.TRAIN):  # noqa: PTH112 (Path's may raise)
        return first_rank.read_once(partial(image_folder.read, path, classes))
    if location := cifar.locate(path):
        return cifar.read(location, classes)
    nearby = _nearby_folder_with(image_folder.TRAIN, path)
    raise ConfigError(
        f"{path} has neither a folder {image_folder.TRAIN} nor the files of CIFAR-10: "
        "set problem.path to the folder that holds train and val, "
        + (f"probably {nearby}" if nearby else "or to CIFAR-10")
    )


def _nearby_folder_with(name: str, path: Path) -> Path | None:
    """Return the parent or a subfolder of `path` that has a folder `name`, if any."""
    candidates = [path.parent]
    with suppress(OSError):
        candidates += sorted(path.iterdir())
    return next((c for c in candidates if os.path.isdir(c / name)), None)  # noqa: PTH112 (Path's may raise)


def describe_images(path: str, classes: int = 0) -> str:
    """Return the numbers of images at `path`, and a hash of their names and classes."""
    train, validation, _ = read_images(Path(os.path.expanduser(path)), classes)  # noqa: PTH111 (Path's may raise)
    digest = hashlib.sha256()
    for part in (train, validation):
        digest.update(part.names)
        digest.update(part.labels.tobytes())
    return (
        f"{len(train.labels)} training and {len(validation.labels)} validation images "
        f"(listing {digest.hexdigest()[:8]})"
    )

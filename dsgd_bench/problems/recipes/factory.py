"""Settings of the ``images`` problem kind, which imports PyTorch only when built."""

import os
from collections.abc import Sequence
from contextlib import suppress
from functools import cache, partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Literal

from msgspec import Meta

from dsgd_bench.arrays import HOST, Device
from dsgd_bench.errors import ConfigError
from dsgd_bench.io import printing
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
    labels: str = "",
    removed: tuple[str, ...] = (),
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
        A folder with ``train/CLASS/`` and ``val/``, Kaggle's ImageNet, or the folder or
        archive of CIFAR-10 in its binary or Python version.
    labels : str
        Label file, devkit or folder of annotations for validation images that are not
        in class folders. By default the published names are looked for near `path`.
    removed : tuple of str
        Images that were removed during the study, such as ``"train/CLASS/FILE"``.
        The next image of the class takes the place of each. A run sets this itself.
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
    if not os.path.exists(os.path.expanduser(path)) or not path:  # noqa: PTH110, PTH111 (Path's may raise)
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
    data = read_images(path, classes, labels, removed)
    if first_rank.is_first():
        for message in (*data.train.warnings, *data.validation.warnings):
            _warn_once(message)
    return problem.ImageProblem(recipe, data, seed, parse_dtype(dtype), device)


def read_images(
    path: str | Path, classes: int = 0, labels: str = "", removed: Sequence[str] = ()
) -> "ImageData":
    """Read CIFAR-10 or list an image folder; within a job, only rank 0 lists it."""
    from dsgd_bench.problems.recipes import cifar, image_folder

    path = Path(os.path.expanduser(path))  # noqa: PTH111 (Path's may raise)
    if root := image_folder.locate(path):
        source = Path(os.path.expanduser(labels)) if labels else None  # noqa: PTH111 (Path's may raise)
        read = partial(image_folder.read, root, classes, source, removed)
        return first_rank.read_once(read)
    archives = image_folder.ARCHIVES
    location = None if path.name in archives else cifar.locate(path)
    if location:
        return cifar.read(location, classes)
    if path.name in archives or os.path.exists(path / archives[0]):  # noqa: PTH110 (Path's may raise)
        raise ConfigError(
            f"{path} is ImageNet in packed form: {image_folder.EXTRACTION}, and set "
            "problem.path to the folder that holds train and val"
        )
    candidates = [path.parent]
    with suppress(OSError):
        candidates += sorted(path.iterdir())
    nearby = next(filter(None, map(image_folder.locate, candidates)), None)
    raise ConfigError(
        f"{path} has neither a folder train nor the files of CIFAR-10: "
        "set problem.path to the folder that holds train and val, "
        + (f"probably {nearby}" if nearby else "or to CIFAR-10")
    )


@cache  # a study builds its problem for every seed
def _warn_once(message: str) -> None:
    printing.print_stderr(f"dsgd-bench: warning: {message}")

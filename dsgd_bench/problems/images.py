"""Image data sets: shapes, synthetic images, and random crop and flip augmentation."""

import math
import zlib
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.arrays import Array, rng
from dsgd_bench.errors import ConfigError
from dsgd_bench.problems import data
from dsgd_bench.problems.base import check_at_least, check_data_size
from dsgd_bench.problems.catalog import DATA_SETS, DEFAULT_FOLDER
from dsgd_bench.problems.data import GeneratedSize, LabeledData

IMAGE_SHAPES = {
    "digits": (1, 8, 8),
    "generated": (3, 32, 32),
    "mnist": (1, 28, 28),
    "fashion-mnist": (1, 28, 28),
    "cifar-10": (3, 32, 32),
}
"""Image shape (channels, height, width) of each data set."""

TILE_PIXELS = 8
"""Side length in pixels of the square tiles that make up a generated image."""

CONTRAST = 0.5
"""Standard deviation of the tile intensities, relative to the noise."""

MAX_SHIFT_PIXELS = 4
"""Maximum shift of a random crop in pixels (K. He et al., arXiv:1512.03385,
section 4.2)."""


def load(
    name: str,
    size: GeneratedSize,
    *,
    seed: int,
    dtype: np.dtype[Any],
    folder: str = DEFAULT_FOLDER,
    normalization: bool = False,
) -> tuple[LabeledData, tuple[int, int, int]]:
    """Return the images as flat rows in CHW order, and the shape of one image.

    Parameters
    ----------
    name : str
        A key of `IMAGE_SHAPES`.
    size : GeneratedSize
        Number of samples and classes of generated images. Must be the default for
        other data.
    seed : int
        Seed of generated images.
    dtype : numpy.dtype
        Element type of the pixels.
    folder : str
        Folder of the published data sets.
    normalization : bool
        Whether to apply `data.normalize_channels`.

    Raises
    ------
    ConfigError
        See `dsgd_bench.problems.data.load`.
    """
    if name not in IMAGE_SHAPES:
        raise ConfigError(
            f"problem setting data is {name!r}; use one of: {', '.join(IMAGE_SHAPES)}"
        )
    shape = IMAGE_SHAPES[name]
    if normalization and name in DATA_SETS:  # they are cached, and read-only
        data.reject_unused_settings(name, size, folder, "")
        return data.load_published(name, Path(folder), dtype, shape[0]), shape
    if name == "generated":
        images = generate_images(size, shape, seed=seed, dtype=dtype)
    else:
        images = data.load(name, size, seed=seed, dtype=dtype, folder=folder)
    if normalization:
        data.normalize_channels(images, shape[0])
    return images, shape


def generate_images(
    size: GeneratedSize, shape: tuple[int, int, int], *, seed: int, dtype: np.dtype[Any]
) -> LabeledData:
    """Generate images from one random tile pattern per class, plus Gaussian noise.

    Each image has a random cyclic shift, so a network must locate the pattern. An
    additional fifth of the samples (at least one) is generated and held out.
    """
    check_at_least(1, samples=size.samples)
    check_at_least(2, classes=size.classes)
    random = rng.generator(seed, "pictures")
    channels, height, width = shape
    count = size.samples + max(1, size.samples // 5)
    nbytes = (count + size.classes) * math.prod(shape) * dtype.itemsize
    check_data_size(nbytes, samples=size.samples, classes=size.classes)
    tiles = (size.classes, channels, height // TILE_PIXELS, width // TILE_PIXELS)
    patterns = random.standard_normal(tiles, dtype=np.float32)
    patterns = (
        patterns.repeat(TILE_PIXELS, axis=2).repeat(TILE_PIXELS, axis=3) * CONTRAST
    )
    labels = random.integers(size.classes, size=count)
    shifts = random.integers(0, (height, width), size=(count, 2))
    inputs = random.standard_normal((count, *shape), dtype=np.float32)
    for k, shift in enumerate(shifts):
        inputs[k] += np.roll(patterns[labels[k]], tuple(shift), axis=(1, 2))
    rows = inputs.reshape(count, -1).astype(dtype, copy=False)
    n = size.samples
    return LabeledData(rows[:n], labels[:n], rows[n:], labels[n:], size.classes)


def draw_transforms(
    seed: int, indices: NDArray[np.intp], out: NDArray[np.int64]
) -> None:
    """Draw a random shift and horizontal flip for each image of a batch.

    The result depends only on (seed, indices), so every algorithm sees the same images
    and a restart needs no saved state.

    Parameters
    ----------
    out : NDArray[numpy.int64]
        Output of shape (3, batch): the vertical and horizontal shifts, from
        -`MAX_SHIFT_PIXELS` to `MAX_SHIFT_PIXELS`, and the flip flags, 0 or 1.
    """
    batch_key = zlib.crc32(indices.tobytes())
    random = rng.generator(seed, "crops", batch_key)
    out[:2] = random.integers(
        -MAX_SHIFT_PIXELS, MAX_SHIFT_PIXELS + 1, size=(2, len(indices))
    )
    out[2] = random.integers(2, size=len(indices))


def copy_to_maps(
    rows: Array, pixels: Array, transforms: NDArray[np.int64] | None = None
) -> None:
    """Copy flat images into feature maps, with optional augmentation on the host.

    Parameters
    ----------
    rows : array of shape (batch, channels * height * width)
        Input images.
    pixels : array of shape (channels, batch, height, width)
        Output feature maps.
    transforms : array of shape (3, batch), optional
        Shifts and flips from `draw_transforms`. Shifted images are padded with zeros.
    """
    channels, batch, height, width = pixels.shape
    images = rows.reshape(batch, channels, height, width)
    if transforms is None:
        pixels[...] = images.transpose(1, 0, 2, 3)
        return
    pixels[...] = 0
    for k, (dy, dx, flipped) in enumerate(transforms.T.tolist()):
        image = images[k, :, :, ::-1] if flipped else images[k]
        to_y, from_y = _overlap(dy, height)
        to_x, from_x = _overlap(dx, width)
        pixels[:, k, to_y, to_x] = image[:, from_y, from_x]


def _overlap(shift: int, size: int) -> tuple[slice, slice]:
    """Return the destination and source slices of a shift on an axis of `size`."""
    start, end = max(0, shift), min(size, size + shift)
    return slice(start, end), slice(start - shift, end - shift)

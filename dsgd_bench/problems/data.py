"""Labeled data sets: digits, synthetic data, published images and the user's files."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import lru_cache
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.arrays import Array, rng
from dsgd_bench.errors import ConfigError
from dsgd_bench.io import input_files
from dsgd_bench.problems import catalog, formats
from dsgd_bench.problems.base import check_at_least, check_data_size
from dsgd_bench.problems.datafiles.settings import (
    DEFAULT_FILE_SETTINGS,
    FileSettings,
    Reading,
)

DIGITS_FILE = Path(__file__).with_name("digits.npy")
"""File of a uint8 array of shape (1797, 65): 64 pixels from 0 to 16, then the class."""

DIGITS_TRAINING_SAMPLES = 1536
"""Number of training digits; the other 261 of the 1797 are held out. 3 * 2**9 divides
evenly for many rank counts, so common batch sizes leave no remainder in an epoch."""

CLASS_SEPARATION = 4.0
"""Typical distance between generated class centers, in noise standard deviations."""

INPUT_NORM = 4.0
"""Typical Euclidean norm of a generated input; digits have about 3.9."""

DATA_NAMES = ("digits", "generated", *catalog.DATA_SETS)
"""Valid values of the ``data`` setting."""

CHUNK_SAMPLES = 65_536
"""Number of generated samples to which the class centers are added in one pass."""

HELD_OUT_DIVISOR = 6
"""One in `HELD_OUT_DIVISOR` samples of a data file is held out."""

TARGET_QUANTILES = 10
"""Number of quantiles of a regression target, used as classes for non-IID sharding."""


@dataclass(frozen=True)
class GeneratedSize:
    """Numbers of training samples, features and classes of generated data."""

    samples: int = 10_000
    features: int = 100
    classes: int = 10


@dataclass(frozen=True)
class LabeledData:
    """Training and held-out samples.

    Attributes
    ----------
    inputs : Array
        Training inputs, shape (samples, features).
    labels : NDArray
        Training labels, shape (samples,): integers in ``range(classes)``, or regression
        targets with the dtype of the inputs.
    classes : int
        Number of classes, or 1 for regression: the number of outputs of a model.
    preprocessing : mapping of str to array
        Names and scaling of the features and labels of a data file, otherwise empty;
        see `dsgd_bench.problems.datafiles.settings.Preprocessing`.
    reading : Reading, optional
        How a data file was read.
    """

    inputs: Array
    labels: NDArray[Any]
    held_inputs: Array
    held_labels: NDArray[Any]
    classes: int
    preprocessing: Mapping[str, NDArray[Any]] = field(default_factory=dict)
    reading: Reading | None = None

    @property
    def regression(self) -> bool:
        """Whether the labels are continuous targets."""
        return self.labels.dtype.kind == "f"

    def sharding_classes(self) -> NDArray[np.int64]:
        """Return the class of each training sample, or the quantile of its target."""
        if not self.regression:
            return self.labels
        ranks = self.labels.argsort(kind="stable").argsort()
        return ranks * TARGET_QUANTILES // len(ranks)

    @property
    def nbytes(self) -> int:
        """Total size of all inputs and labels in bytes."""
        held_out = self.held_inputs.nbytes + self.held_labels.nbytes
        return self.inputs.nbytes + self.labels.nbytes + held_out


def load(  # noqa: PLR0913 (all of them determine the data)
    name: str,
    size: GeneratedSize,
    *,
    seed: int,
    dtype: np.dtype[Any],
    folder: str = catalog.DEFAULT_FOLDER,
    file: str = "",
    settings: FileSettings = DEFAULT_FILE_SETTINGS,
) -> LabeledData:
    """Load the data set called `name`, or a data file.

    Parameters
    ----------
    name : str
        One of `DATA_NAMES`. Must be ``"digits"``, the default, if `file` is given.
    size : GeneratedSize
        Size of generated data. Must be the default for other data.
    seed : int
        Seed of generated data. Other data do not depend on it.
    dtype : numpy.dtype
        Element type of the inputs.
    folder : str
        Folder of the published data sets. Must be the default for other data.
    file : str
        Path of a data file, or an empty string; see `load_file`.
    settings : FileSettings
        How `file` is read. Must be the default for other data.

    Raises
    ------
    ConfigError
        If the name is unknown, the size is invalid, a setting would have no effect, or
        the data are missing or corrupt.
    """
    if name not in DATA_NAMES:
        raise ConfigError(
            f"problem setting data is {name!r}; use one of: {', '.join(DATA_NAMES)}; "
            "for a file of your own, replace problem.data by problem.file"
        )
    reject_unused_settings(name, size, folder, file, settings)
    if file:
        return load_file(Path(file), dtype, settings)
    if name == "generated":
        return generate_mixture(size, seed=seed, dtype=dtype)
    return (
        load_digits(dtype)
        if name == "digits"
        else load_published(name, Path(folder), dtype)
    )


def reject_unused_settings(
    name: str,
    size: GeneratedSize,
    folder: str,
    file: str,
    settings: FileSettings = DEFAULT_FILE_SETTINGS,
) -> None:
    """Reject settings that do not apply to the selected data source."""
    if file and name != "digits":
        raise ConfigError(
            f"problem settings file and data = {name!r} select two data sources; "
            "remove one of them"
        )
    if settings != DEFAULT_FILE_SETTINGS and not file:
        raise ConfigError(
            "problem settings label, drop, task, scaling, separator, decimal, header, "
            "encoding, totals and categorical apply only to a file of labeled samples; "
            "remove them, or set file"
        )
    if size != GeneratedSize() and (file or name != "generated"):
        raise ConfigError(
            "problem settings samples, features and classes apply only to generated "
            "data; remove them, or set data = 'generated'"
        )
    if folder != catalog.DEFAULT_FOLDER and (file or name not in catalog.DATA_SETS):
        raise ConfigError(
            "problem setting folder applies only to published data sets; remove it, "
            f"or set data to one of: {', '.join(catalog.DATA_SETS)}"
        )


@lru_cache(maxsize=1)  # a study rebuilds its problem for every seed
def load_published(
    name: str, folder: Path, dtype: np.dtype[Any], normalized_channels: int = 0
) -> LabeledData:
    """Return a published data set, scaled to [0, 1]; its test set is held out.

    With `normalized_channels`, `normalize_channels` is applied too.

    Raises
    ------
    ConfigError
        If a file is missing, differs from the published file, or cannot be read.
    """
    training, held_out = catalog.read(catalog.find(name), folder)
    images = LabeledData(
        *_scale_pixels(training, dtype),
        *_scale_pixels(held_out, dtype),
        formats.CLASSES,
    )
    if normalized_channels:
        normalize_channels(images, normalized_channels)
    images.inputs.setflags(write=False)
    images.held_inputs.setflags(write=False)
    return images


def normalize_channels(images: LabeledData, channels: int) -> None:
    """Standardize each channel in place, with the statistics of the training set."""
    training_planes = np.split(images.inputs, channels, axis=1)
    held_out_planes = np.split(images.held_inputs, channels, axis=1)
    for training, held_out in zip(training_planes, held_out_planes, strict=True):
        mean, deviation = training.mean(), training.std() or 1.0
        for pixels in (training, held_out):
            np.subtract(pixels, mean, out=pixels)
            np.divide(pixels, deviation, out=pixels)


def _scale_pixels(
    parts: catalog.LabeledImages, dtype: np.dtype[Any]
) -> tuple[Array, NDArray[np.int64]]:
    """Concatenate the parts into pixels, divided by 255, and labels."""
    labels = np.concatenate([part_labels for _, part_labels in parts]).astype(np.int64)
    inputs: Array = np.empty((len(labels), parts[0][0].shape[1]), dtype)
    start = 0
    for pixels, _ in parts:
        end = start + len(pixels)
        np.divide(pixels, dtype.type(255), out=inputs[start:end], dtype=dtype)
        start = end
    return inputs, labels


def load_file(
    path: Path, dtype: np.dtype[Any], settings: FileSettings = DEFAULT_FILE_SETTINGS
) -> LabeledData:
    """Return the samples of a CSV, Parquet, NumPy or LIBSVM file.

    Unless the file has a test set, one in `HELD_OUT_DIVISOR` samples is held out. The
    split is fixed.

    Raises
    ------
    ConfigError
        If the file is missing or invalid.
    """
    # The type is part of the key because header = true and header = 1 compare equal.
    version = *input_files.change_key(path), isinstance(settings.header, bool)
    return _cached_file(path, settings, dtype, version)


@lru_cache(maxsize=1)
def _cached_file(
    path: Path,
    settings: FileSettings,
    dtype: np.dtype[Any],
    _version: tuple[int, ...],
) -> LabeledData:
    from dsgd_bench.problems.datafiles import (  # rarely needed
        detection,
        reader,
        text_stream,
    )

    try:
        text_stream.check_encoding(settings.encoding)
        (inputs, labels, preprocessing), n, reading = reader.read_samples(
            path,
            detection.detect_format(path, settings.encoding),
            settings,
            dtype,
            HELD_OUT_DIVISOR,
        )
    except formats.FormatError as error:
        raise ConfigError(
            f"{error}; problem setting file must name a CSV, Parquet, NumPy or LIBSVM "
            "file"
        ) from error
    except ConfigError as error:
        raise ConfigError(f"{path} {error}") from None
    classes = len(preprocessing.class_names) or 1
    return LabeledData(
        inputs[:n],
        labels[:n],
        inputs[n:],
        labels[n:],
        classes,
        preprocessing.to_arrays(),
        reading,
    )


def load_digits(dtype: np.dtype[Any]) -> LabeledData:
    """Return 8 x 8 handwritten digits, scaled to [0, 1].

    Of the 1797 samples, 1536 are for training and 261 held out; the split is always
    the same. Source: E. Alpaydin and C. Kaynak, "Optical recognition of handwritten
    digits", UCI Machine Learning Repository, 1998 (its test set), CC BY 4.0.
    """
    table = np.load(DIGITS_FILE)
    order = rng.generator(0, "digits").permutation(len(table))
    inputs = (table[order, :-1] / 16).astype(dtype)
    labels = table[order, -1].astype(np.int64)
    n = DIGITS_TRAINING_SAMPLES
    return LabeledData(inputs[:n], labels[:n], inputs[n:], labels[n:], classes=10)


def generate_mixture(
    size: GeneratedSize, *, seed: int, dtype: np.dtype[Any]
) -> LabeledData:
    """Generate a Gaussian mixture with one component of equal variance per class.

    The held-out set has a fifth as many samples as the training set (at least one). The
    classes are equally likely and overlap, so no model reaches perfect accuracy. For
    any number of features, the inputs have about the same norm as the digits, so the
    same learning rates work.
    """
    check_at_least(1, samples=size.samples, features=size.features)
    check_at_least(2, classes=size.classes)
    random = rng.generator(seed, "data")
    n, features = size.samples, size.features
    count = n + max(1, n // 5)
    nbytes = (count + size.classes) * features * dtype.itemsize
    check_data_size(nbytes, samples=n, features=features, classes=size.classes)
    centers = random.standard_normal((size.classes, features), dtype=np.float32)
    centers *= CLASS_SEPARATION / np.sqrt(2 * features)
    labels = random.integers(size.classes, size=count)
    inputs = random.standard_normal((count, features), dtype=np.float32)
    # A single pass would double the memory use.
    for start in range(0, count, CHUNK_SAMPLES):
        inputs[start : start + CHUNK_SAMPLES] += centers[
            labels[start : start + CHUNK_SAMPLES]
        ]
    inputs *= INPUT_NORM / np.sqrt(features + CLASS_SEPARATION**2 / 2)
    inputs = inputs.astype(dtype, copy=False)
    return LabeledData(inputs[:n], labels[:n], inputs[n:], labels[n:], size.classes)

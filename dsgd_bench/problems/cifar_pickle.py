"""Parser for the pickled batches of CIFAR-10's Python version."""

import io
import os
import pickle
from typing import Any

import numpy as np

from dsgd_bench.problems.formats import CIFAR_PIXELS, CLASSES, Bytes, FormatError

ARRAY_NAMES = {
    *(f"numpy.{core}.multiarray._reconstruct" for core in ("core", "_core")),
    *(f"numpy.{core}.numeric._frombuffer" for core in ("core", "_core")),
    *("numpy.ndarray", "numpy.dtype", "_codecs.encode"),
}
"""Everything that a pickled NumPy array refers to."""


class _ArrayUnpickler(pickle.Unpickler):
    """Loads only plain data and NumPy arrays, so that a file cannot run code."""

    def find_class(self, module: str, name: str) -> Any:
        if f"{module}.{name}" not in ARRAY_NAMES:
            raise pickle.UnpicklingError(f"it refers to {module}.{name}")
        return super().find_class(module.replace("numpy.core", "numpy._core"), name)


def parse_batch(content: bytes, name: str) -> tuple[Bytes, Bytes]:
    """Return pixels and labels of one file of the Python version."""
    try:
        table = _ArrayUnpickler(io.BytesIO(content), encoding="latin1").load()
        table = {os.fsdecode(key): value for key, value in table.items()}
        labels = np.array(table["labels"], np.uint8)
        pixels = np.asarray(table["data"], np.uint8).reshape(len(labels), CIFAR_PIXELS)
        if labels.max() >= CLASSES:
            raise FormatError(f"it has the label {labels.max()}")
    except Exception as error:  # noqa: BLE001 (a damaged pickle can raise anything)
        raise FormatError(f"{name} is not a batch of CIFAR-10 ({error})") from None
    return pixels, labels

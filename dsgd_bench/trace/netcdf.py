"""Writer of netCDF-4 compatible variables with dimensions, units and fill values.

A trace has about sixty variables, each with three or four HDF5 objects. They are
written with h5py's low-level API, because the high-level API takes twice as long. This
matters for studies with hundreds of short trials, such as winner maps.
"""

from collections.abc import Mapping, Sequence
from typing import Any

import h5py
import numpy as np
from h5py import h5a, h5d, h5ds, h5p, h5s, h5t
from numpy.typing import NDArray

COMPRESSION = {"compression": "gzip", "shuffle": True}

MIN_COMPRESSED_BYTES = 4096
"""Minimum size in bytes for compression; below it, the chunk index exceeds the data."""

STRING_DTYPE = h5py.string_dtype()


class NetcdfWriter:
    """Writer of the variables of a new file; it creates the dimension scales first.

    Parameters
    ----------
    file : h5py.File
        A file that is open for writing.
    sizes : dict of str to int
        Length of each dimension. Its coordinate variable is 0, 1, 2, ...
    """

    def __init__(self, file: h5py.File, sizes: Mapping[str, int]) -> None:
        self._file = file
        self._number = h5t.py_create(np.dtype(np.float64), logical=True)
        self._text = h5t.py_create(STRING_DTYPE, logical=True)
        self._in_memory = h5t.py_create(STRING_DTYPE)
        self._scalar = h5s.create(h5s.SCALAR)
        self._layout = h5p.create(h5p.DATASET_CREATE)
        self._layout.set_fill_value(np.array(np.nan))
        self._layout.set_obj_track_times(False)  # keep the files reproducible
        self._scales: dict[str, Any] = {}
        for name, size in sizes.items():
            scale = file.create_dataset(name, data=np.arange(size)).id
            h5ds.set_scale(scale, name.encode())
            self._describe(scale, "1", name)
            self._scales[name] = scale

    def add(
        self,
        name: str,
        values: NDArray[np.float64],
        dims: Sequence[str],
        *,
        units: str,
        description: str,
    ) -> None:
        """Write a variable, with NaN as its fill value."""
        if values.nbytes < MIN_COMPRESSED_BYTES:
            space = h5s.create_simple(values.shape)
            variable = h5d.create(
                self._file.id, name.encode(), self._number, space, self._layout
            )
            if values.size:
                variable.write(h5s.ALL, h5s.ALL, np.ascontiguousarray(values))
        else:
            variable = self._file.create_dataset(
                name, data=values, fillvalue=np.nan, **COMPRESSION
            ).id
        self._describe(variable, units, description)
        for axis, dim in enumerate(dims):
            h5ds.attach_scale(variable, self._scales[dim], axis)

    def _describe(self, variable: Any, units: str, description: str) -> None:
        for name, text in ((b"units", units), (b"long_name", description)):
            attribute = h5a.create(variable, name, self._text, self._scalar)
            attribute.write(np.array(text, STRING_DTYPE), self._in_memory)

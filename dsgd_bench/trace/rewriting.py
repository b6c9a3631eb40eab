"""Copies of a trace with different file attributes, for publication."""

from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import h5py

from dsgd_bench.io import files
from dsgd_bench.trace import inspector, safe_read, safe_write

VARIABLE_ATTRIBUTES = ("units", "long_name")

Attributes = Mapping[str, Any]


def copy_trace(
    source: Path, target: Path, select: Callable[[Attributes], Attributes]
) -> None:
    """Copy the numeric variables of a trace, and the attributes that `select` returns.

    The copy is a new file, because HDF5 leaves overwritten text in a file's free space.

    Raises
    ------
    TraceError
        If `source` cannot be read.
    OSError
        If `target` cannot be written.
    """
    write_error = None
    with safe_read.open_hdf5(source) as original:
        attributes = select(dict(original.attrs))
        variables = {name: item for name, item in original.items() if _is_numeric(item)}
        try:
            with files.atomic_replace(target) as scratch:
                with safe_write.create_hdf5(scratch) as copy:
                    copy.attrs.update(attributes)
                    _copy_variables(variables, copy)
                safe_read.seal(scratch)
        except OSError as error:  # `safe_read.open_hdf5` would blame the source for it
            write_error = error
    if write_error is not None:
        raise write_error


def unseal_if_damaged(path: Path) -> None:
    """Remove the seal of a foreign trace that the inspector process cannot read.

    Anyone can compute a seal. Without one, readers reject the damaged file instead of
    passing it to HDF5.
    """
    if inspector.inspect_file(path):
        with path.open("r+b") as file:
            end = file.seek(max(0, files.size(path) - safe_read.SEAL_BYTES))
            if file.read(len(safe_read.SEAL_MARKER)) == safe_read.SEAL_MARKER:
                file.truncate(end)


def _is_numeric(item: Any) -> bool:
    return isinstance(item, h5py.Dataset) and item.dtype.kind in "fiub"


def _copy_variables(variables: Mapping[str, Any], copy: h5py.File) -> None:
    """Copy datasets with their units and netCDF dimensions."""
    for name, variable in variables.items():
        copy.copy(variable, name, without_attrs=True)
        if variable.is_scale:
            copy[name].make_scale(name)
    for name, variable in variables.items():
        copied = copy[name]
        for key in VARIABLE_ATTRIBUTES:
            if key in variable.attrs:
                copied.attrs[key] = variable.attrs[key]
        for axis, dimension in enumerate(variable.dims):
            for scale in dimension.values():
                copied.dims[axis].attach_scale(copy[scale.name])

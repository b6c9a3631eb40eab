"""Adapter for the C extension with the host kernels, and selection of the kernel path.

The kernel path is ``numpy``, or the instruction set of the compiled kernels:
``baseline`` (SSE2 or NEON), ``avx2`` or ``avx512``. The default is the widest one that
the CPU supports, or ``numpy`` if the package was installed without a C compiler.

A function of `host_kernels` returns None, and writes nothing, if the path is ``numpy``
or the arguments break the rules in ``csrc/kernel.h``. Its caller then uses NumPy::

    if host_kernels.axpy(a, x, y):
        return
"""

import os
from collections.abc import Callable
from importlib import import_module
from typing import TYPE_CHECKING

from dsgd_bench.errors import ConfigError

__all__ = [
    "NUMPY",
    "PATH_VARIABLE",
    "available_paths",
    "current_path",
    "host_kernels",
    "load_error",
    "select_path",
]

PATH_VARIABLE = "DSGD_BENCH_KERNELS"
"""Environment variable that overrides the default kernel path."""

NUMPY = "numpy"
"""The kernel path that needs no C extension."""


class _MissingExtension:
    """Substitute for the C extension, whose functions all return None."""

    def __init__(self, error: ImportError) -> None:
        self.error = error

    def __getattr__(self, name: str) -> Callable[..., None]:
        setattr(self, name, _decline)  # later calls skip this method
        return _decline


def _decline(*_arguments: object) -> None:
    return None


if TYPE_CHECKING:
    import dsgd_bench.arrays._kernels as host_kernels
else:
    try:
        host_kernels = import_module("dsgd_bench.arrays._kernels")
    except ImportError as error:
        host_kernels = _MissingExtension(error)

_path = NUMPY


def load_error() -> str | None:
    """Return the reason why the C extension is not loaded, or None if it is."""
    extension: object = host_kernels
    return str(extension.error) if isinstance(extension, _MissingExtension) else None


def available_paths() -> tuple[str, ...]:
    """Return the kernel paths that can run in this process; the default is last."""
    return (NUMPY, *(host_kernels.supported_instruction_sets() or ()))


def current_path() -> str:
    """Return the kernel path that this process uses."""
    return _path


def select_path(path: str) -> None:
    """Use the kernel path `path` in all threads of this process.

    Raises
    ------
    ConfigError
        If `path` is not one of `available_paths`.
    """
    global _path  # noqa: PLW0603 (mirrors the state of the extension)
    if path not in available_paths():
        missing = " (the C extension is not installed)" if load_error() else ""
        raise ConfigError(
            f"kernel path {path!r} is not available on {os.uname().nodename}{missing}; "
            f"unset {PATH_VARIABLE} or set it to one of: {', '.join(available_paths())}"
        )
    host_kernels.select_instruction_set(None if path == NUMPY else path)
    _path = path


select_path(os.environ.get(PATH_VARIABLE) or available_paths()[-1])

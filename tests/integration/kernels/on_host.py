"""The kernels compiled for the host, to be launched with NumPy arrays."""

import ctypes
import fcntl
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path

import numpy as np

from dsgd_bench import arrays
from dsgd_bench.arrays import convnet
from dsgd_bench.arrays.kernels import (
    SOURCE_FILES,
    KernelLauncher,
    Kernels,
    name_expressions,
)

HERE = Path(__file__).parent
LAYERS = Path(arrays.__file__).with_name("layers.cu")
EXPRESSIONS = (*name_expressions(), *convnet.name_expressions())
COMPILER = shutil.which("g++")

FLAGS = ("-std=c++17", "-O1", "-shared", "-fPIC", "-ffp-contract=off")
DIALECT_FLAGS = {32: (), 64: ("-D__HIP__",)}
"""By warp size, the flags that select CUDA or HIP."""

WARNINGS = (
    "-Wall",
    "-Wextra",
    "-Werror",
    "-Wno-unknown-pragmas",
    "-Wno-unused-function",
)

LAUNCHER_TEMPLATE = """
extern "C" const char* launch_{number}(const unsigned* grid, unsigned threads, bool up,
                                       void** arguments)
{{
    return launch({expression}, grid, threads, up, arguments);
}}
"""


def build(folder: Path, warp_threads: int = 32) -> ctypes.CDLL:
    """Load the library of all kernels in `folder`; the first process compiles it."""
    library = folder / f"kernels-{warp_threads}.so"
    with library.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not library.exists():
            _compile(library, DIALECT_FLAGS[warp_threads])
    return ctypes.CDLL(str(library))


def _compile(library: Path, dialect: tuple[str, ...]) -> None:
    parts = [f'#include "{path}"' for path in ("on_host.h", *SOURCE_FILES, LAYERS)]
    parts += [
        LAUNCHER_TEMPLATE.format(number=number, expression=expression)
        for number, expression in enumerate(EXPRESSIONS)
    ]
    program = library.with_suffix(".cc")
    program.write_text("\n".join(parts))
    command = [
        COMPILER,
        *FLAGS,
        *dialect,
        *WARNINGS,
        f"-I{HERE}",
        str(program),
        "-o",
        str(library),
    ]
    process = subprocess.run(command, check=False, capture_output=True, text=True)
    if process.returncode:
        raise RuntimeError(process.stderr)


def functions(library: ctypes.CDLL, ascending: bool) -> Callable[[str], KernelLauncher]:
    """Return a function that looks up host kernels, run in the given thread order."""
    numbers = {expression: k for k, expression in enumerate(EXPRESSIONS)}

    def function(expression: str) -> KernelLauncher:
        entry = getattr(library, f"launch_{numbers[expression]}")
        entry.restype = ctypes.c_char_p

        def launch(grid, block, arguments):
            values = [_to_ctypes(argument) for argument in arguments]
            pointers = [ctypes.cast(ctypes.byref(x), ctypes.c_void_p) for x in values]
            shape = (ctypes.c_uint * 2)(*grid, *[1] * (2 - len(grid)))
            error = entry(
                shape,
                ctypes.c_uint(block[0]),
                ctypes.c_bool(ascending),
                (ctypes.c_void_p * len(pointers))(*pointers),
            )
            if error:
                raise RuntimeError(f"{expression}: {error.decode()}")

        return launch

    return function


def kernels(library: ctypes.CDLL, ascending: bool) -> Kernels:
    """Return kernels that run on the host; new memory is filled with nonzero values."""
    function = functions(library, ascending)
    return Kernels(function, lambda size, dtype: np.full(size, 77, dtype))


def _to_ctypes(argument):
    """Convert a kernel argument to the ctypes value that CuPy would pass."""
    if isinstance(argument, np.ndarray):
        return ctypes.c_void_p(argument.ctypes.data)
    if type(argument) is float:
        return ctypes.c_double(argument)
    if type(argument) is int:
        return ctypes.c_longlong(argument)
    raise TypeError(f"CuPy would not pass {type(argument)} as the kernels expect it")

"""The real CuPy and NVRTC on four GPUs that run no kernel.

Since 14.3, CuPy takes its CUDA functions from ``cuda.bindings``, which `sitecustomize`
points at `driver.cpp`. CuPy's own code, its memory pool, its graph capture and its
compilations are then real. Losses are meaningless, and SGP fails verification.

``make install-cupy`` installs the packages. Then any command runs on them with
``python -m tests.support.null_driver COMMAND...``, and these variables:

``NULL_DRIVER_LOG``
    A folder in which each rank lists the first uses in timed steps, and illegal calls.
``NULL_DRIVER_NODES``
    The number of nodes that the ranks pretend to be on.
``NULL_DRIVER_ASCII_HANDLES``
    If set, IPC handles have no byte above 127, so that CuPy 14.3.0 can open them.
"""

import os
import subprocess
import sys
from pathlib import Path

from tests.support.emulated_cuda import build

HERE = Path(__file__).parent

BUILDS_VARIABLE = "DSGD_BENCH_TEST_CUPY"
BUILDS = Path(os.environ.get(BUILDS_VARIABLE) or Path(sys.prefix, "cupy-builds"))
TOOLKIT = BUILDS / "toolkit" / "nvidia" / "cu13"

REPLACED_LIBRARIES = "libcublas.so.13", "libcublasLt.so.13", "libnccl.so.2"


def cupy_environment(name: str) -> dict[str, str]:
    """Return the variables for the CuPy ``newest`` or ``resolved``, with no driver."""
    return os.environ | {
        "PYTHONPATH": _prepend("PYTHONPATH", BUILDS / name, BUILDS / "toolkit"),
        "PATH": _prepend("PATH", Path(sys.executable).parent),
        "LD_LIBRARY_PATH": _prepend("LD_LIBRARY_PATH", TOOLKIT / "lib"),
        "CUDA_PATH": str(TOOLKIT),
        "CUPY_CACHE_DIR": str(BUILDS / "kernel-cache"),
    }


def driver_environment() -> dict[str, str]:
    """Return the environment with the newest CuPy over the null driver."""
    variables = cupy_environment("newest")
    variables["PYTHONPATH"] = f"{HERE}:{variables['PYTHONPATH']}"
    variables["LD_LIBRARY_PATH"] = (
        f"{_build_libraries()}:{variables['LD_LIBRARY_PATH']}"
    )
    return variables


def _prepend(name: str, *folders: Path) -> str:
    return ":".join(filter(None, [*map(str, folders), os.environ.get(name)]))


def _build_libraries() -> Path:
    """Return the folder of the driver, and of empty libraries that depend on it."""
    options = ["-O1", "-isystem", TOOLKIT / "include", "-Wl,-soname,libcuda.so.1"]
    driver = build.compile_once(HERE / "driver.cpp", options)
    for name in REPLACED_LIBRARIES:
        if not (library := driver.with_name(name)).exists():
            command = ["g++", "-shared", "-Wl,--no-as-needed", driver, "-o", library]
            subprocess.run([*command, f"-Wl,-soname,{name}"], check=True)
    if not (link := driver.with_name("libcuda.so.1")).exists():
        link.symlink_to(driver.name)
    return driver.parent

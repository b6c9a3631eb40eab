"""Four emulated CUDA devices, for the CPU build of PyTorch and without CuPy.

The package runs unchanged on tensors of device ``cuda:N``: PyTorch dispatches to
`torch_backend.cpp`, and ``import cupy`` finds a stand-in that runs the package's own
CUDA kernels on the CPU. Both report to `driver.cpp`, which counts memory and
synchronizations and detects missing ones. Tests read the counts from `support.gpus`.

`rocm.install` turns the stand-in into CuPy's ROCm build.

``CUDA_VISIBLE_DEVICES`` selects up to eight devices. As with an MPI library that is not
GPU-aware, passing a device array to MPI is a segmentation fault. If CuPy's version is
set to 14.3.0, IPC handles cannot be opened, as in that version.

CUDA graphs, the memory pool and reduced-precision cuBLAS are not emulated, and Gloo
replaces NCCL in PyTorch's process groups. Nothing is compiled at its first use; see
`null_driver` for that.

The emulator does not see races between processes or in mapped host memory; `mock_gpu`
exposes the former. ``make test-hiprtc`` compiles the kernels for AMD GPUs with hiprtc
6.3 from conda-forge, although CuPy's wheel needs ROCm 7.
"""

import os
import runpy
import shutil
import sys

from tests.support.emulated_cuda import build

REQUIRED = "DSGD_BENCH_TEST_EMULATED_GPUS"


def is_cuda_build() -> bool:
    """Return whether PyTorch is built for CUDA or ROCm, without importing it."""
    version = runpy.run_path(str(build.torch_folder() / "version.py"))
    return bool(version["cuda"] or version.get("hip"))


def why_unavailable() -> str:
    """Return why the devices cannot be emulated here; empty if they can.

    If the variable `REQUIRED` is set, a reason is an error, so that no test skips.
    """
    if sys.platform != "linux" or not shutil.which("g++"):
        reason = "emulated GPUs need Linux and g++"
    else:
        reason = "emulated GPUs need the CPU build of PyTorch" * is_cuda_build()
    if reason and os.environ.get(REQUIRED):
        raise RuntimeError(f"{reason}, and {REQUIRED} forbids skipping their tests")
    return reason


def install() -> None:
    """Add the devices to this process, which must not have imported PyTorch yet."""
    backend = build.load_backend()

    from tests.support.emulated_cuda import cupy_modules, torch_cuda

    torch_cuda.install(backend)
    cupy_modules.install()

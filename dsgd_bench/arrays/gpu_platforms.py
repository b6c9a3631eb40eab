"""The GPU platforms, NVIDIA's CUDA and AMD's ROCm, and their differences.

CuPy and PyTorch use CUDA's names on both, and so does this package: the device is
``"cuda"``, and the collectives are ``"nccl"``. This module does not import either.
"""

import os
import re
import sys
from dataclasses import dataclass
from importlib import metadata
from pathlib import Path

NVIDIA_DRIVER, AMD_DRIVER = Path("/proc/driver/nvidia"), Path("/dev/kfd")
CUPY_PACKAGE = re.compile(r"(amd-)?cupy(-cuda\d+x|-rocm.*)?")

OUT_OF_MEMORY, ALREADY_REGISTERED = 2, 712
"""Error statuses, which are the same in CUDA's runtime, in its driver and in HIP."""


@dataclass(frozen=True)
class GpuPlatform:
    """The names, options and advice that depend on the vendor of the GPU.

    Attributes
    ----------
    name, collectives, monitor : str
        Names of the platform, its collectives library and its program that lists GPUs.
    visibility_variables : tuple of str
        Environment variables that hide GPUs from a process.
    no_contraction_option : str
        Compiler option that keeps a multiplication and an addition from being fused.
    minor_version_unit : int
        Step of the runtime's version number from one minor version to the next.
    has_graphs : bool
        Whether CuPy can capture kernels in a graph.
    cupy_hint, toolkit_hint, collectives_hint : str
        How to get CuPy, its compiler and libraries, and the collectives library.
    fallbacks : str
        Note on the features that the platform lacks; empty if it has all.
    """

    name: str
    collectives: str
    monitor: str
    visibility_variables: tuple[str, ...]
    no_contraction_option: str
    minor_version_unit: int
    has_graphs: bool
    cupy_hint: str
    toolkit_hint: str
    collectives_hint: str
    fallbacks: str = ""

    def format_version(self, number: int) -> str:
        """Return the major and minor version in the runtime's or driver's `number`."""
        major, rest = divmod(number, 100 * self.minor_version_unit)
        return f"{major}.{rest // self.minor_version_unit}"


CUPY_VERSIONS = ">=14.1,!=14.3.0"
"""The versions of CuPy that the extras in ``setup.cfg`` allow."""

CUDA_CUPY_HINT = (
    f"pip install 'cupy-cuda12x[ctk]{CUPY_VERSIONS}' nvidia-nccl-cu12, or cupy-cuda13x "
    "and nvidia-nccl-cu13 likewise, to match PyTorch or else the driver"
)
NCCL_HINT = "pip install nvidia-nccl-cu12, or nvidia-nccl-cu13, to match CuPy"

CUDA = GpuPlatform(
    name="CUDA",
    collectives="NCCL",
    monitor="nvidia-smi",
    visibility_variables=("CUDA_VISIBLE_DEVICES",),
    no_contraction_option="--fmad=false",
    minor_version_unit=10,
    has_graphs=True,
    cupy_hint=CUDA_CUPY_HINT,
    toolkit_hint=f"load the site's CUDA toolkit, or {CUDA_CUPY_HINT}",
    collectives_hint=NCCL_HINT,
)

ROCM = GpuPlatform(
    name="ROCm",
    collectives="RCCL",
    monitor="rocminfo",
    visibility_variables=(
        "ROCR_VISIBLE_DEVICES",
        "HIP_VISIBLE_DEVICES",
        "CUDA_VISIBLE_DEVICES",
    ),
    no_contraction_option="-ffp-contract=off",
    minor_version_unit=100_000,
    has_graphs=False,
    cupy_hint="for AMD GPUs, load ROCm 7 and pip install cupy-rocm-7-0",
    toolkit_hint="load the site's ROCm 7, so that hipcc is on the PATH, and set "
    "ROCM_HOME to its folder",
    collectives_hint="load the site's ROCm 7, which includes RCCL",
    fallbacks="on ROCm, the built-in networks launch their kernels one by one because "
    "CuPy captures no graphs there, and multiply in float32 where tf32 is requested",
)


def pytorch_platform() -> GpuPlatform | None:
    """Return the platform of the loaded PyTorch; None without one or for CPUs."""
    version = sys.modules.get("torch.version")
    if getattr(version, "hip", None):
        return ROCM
    return CUDA if getattr(version, "cuda", None) else None


def cupy_platform() -> GpuPlatform | None:
    """Return the platform of the loaded CuPy; None if it is not loaded."""
    cuda = getattr(sys.modules.get("cupy"), "cuda", None)
    if cuda is None:
        return None
    return ROCM if cuda.runtime.is_hip else CUDA


def driver_platform() -> GpuPlatform | None:
    """Return the platform of this host's GPU driver; None if it has none.

    NVIDIA's comes first, because its hosts may also have integrated AMD graphics.
    """
    if NVIDIA_DRIVER.exists():
        return CUDA
    return ROCM if AMD_DRIVER.exists() else None


def installed_cupy_packages() -> list[str]:
    """Return the names of the installed builds of CuPy."""
    names = {dist.metadata["Name"] or "" for dist in metadata.distributions()}
    return sorted(filter(CUPY_PACKAGE.fullmatch, names))


def likely_platform() -> GpuPlatform:
    """Return the platform to give advice for, even if CuPy cannot be imported."""
    if platform := cupy_platform() or pytorch_platform() or driver_platform():
        return platform
    packages = " ".join(installed_cupy_packages())  # a login node may have no driver
    has_rocm_build = "rocm" in packages or "amd" in packages
    return ROCM if has_rocm_build or os.environ.get("ROCM_PATH") else CUDA

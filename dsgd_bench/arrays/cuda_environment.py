"""Setup of CuPy without importing it: kernel cache, streams, installation checks."""

import os
import sys
import tempfile
from importlib.util import find_spec
from pathlib import Path

from dsgd_bench.arrays import gpu_platforms
from dsgd_bench.arrays.gpu_platforms import ROCM, GpuPlatform
from dsgd_bench.errors import ConfigError

GPU_DEVICE_FILES = (Path("/dev/nvidiactl"), Path("/dev/kfd"))
"""Files that exist on a host with the driver of NVIDIA or AMD."""

MEMORY_MAPS = Path("/proc/self/maps")


def format_install_command() -> str:
    """Return the command that installs CuPy for the loaded PyTorch, or this host."""
    version = getattr(sys.modules.get("torch.version"), "cuda", None) or ""
    if (major := version.partition(".")[0]) in ("12", "13"):
        cupy = f"cupy-cuda{major}x[ctk]{gpu_platforms.CUPY_VERSIONS}"
        return f"pip install '{cupy}' nvidia-nccl-cu{major}"
    return gpu_platforms.likely_platform().cupy_hint


def has_cupy() -> bool:
    """Return whether CuPy is installed, without importing it."""
    try:
        return find_spec("cupy") is not None
    except ValueError:  # it has been imported, but has no spec
        return True


def missing_cupy_error(cause: str) -> ConfigError:
    """Return the error for a CuPy that cannot be imported."""
    return ConfigError(
        f"the device is 'cuda', but CuPy cannot be imported ({cause}): "
        + format_install_command()
    )


def _cache_folder() -> str | None:
    """Return a node-local cache folder owned by this user, or None if unavailable.

    CuPy's default is in the home folder, which all ranks of a cluster share. Ownership
    is checked so that CuPy does not load code that another user could have written.
    """
    folder = Path(tempfile.gettempdir()) / f"dsgd-bench-{os.getuid()}" / "cupy"
    try:
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        safe = all(
            path.stat().st_uid == os.getuid() and not path.is_symlink()
            for path in (folder, folder.parent)
        )
    except OSError:
        return None
    return str(folder) if safe else None


def prepare_environment() -> None:
    """Set the environment variables that CuPy reads on import, unless already set."""
    os.environ.setdefault("CUPY_CUDA_PER_THREAD_DEFAULT_STREAM", "1")
    if "CUPY_CACHE_DIR" not in os.environ and "CUPY_CACHE_IN_MEMORY" not in os.environ:
        folder = _cache_folder()
        if folder is None:
            os.environ["CUPY_CACHE_IN_MEMORY"] = "1"
        else:
            os.environ["CUPY_CACHE_DIR"] = folder


def check_single_cupy() -> None:
    """Reject multiple installed CuPy packages, which overwrite each other's files."""
    packages = gpu_platforms.installed_cupy_packages()
    if len(packages) > 1:
        raise ConfigError(
            f"compute.device is 'cuda', but {' and '.join(packages)} are installed "
            f"side by side and conflict: pip uninstall {' '.join(packages)}, then "
            + format_install_command()
        )


def list_loaded_libraries(name: str, maps: Path = MEMORY_MAPS) -> list[str]:
    """Return the paths of the loaded shared libraries whose names start with `name`."""
    lines = maps.read_text(encoding="utf-8", errors="replace").splitlines()
    paths = dict.fromkeys("/" + line.partition("/")[2] for line in lines)
    return [path for path in paths if path.rpartition("/")[2].startswith(name)]


def check_pytorch(platform: GpuPlatform, maps: Path = MEMORY_MAPS) -> None:
    """Reject a loaded PyTorch that cannot share streams with a CuPy for `platform`."""
    of_pytorch = gpu_platforms.pytorch_platform()
    if of_pytorch and of_pytorch is not platform:
        raise ConfigError(
            f"PyTorch is built for {of_pytorch.name}, but CuPy for {platform.name}: "
            f"reinstall the one that does not match the GPUs of {os.uname().nodename}"
        )
    if of_pytorch is ROCM:
        runtimes = list_loaded_libraries("libamdhip64.so", maps)
        if len(runtimes) > 1:
            raise ConfigError(
                f"PyTorch and CuPy have loaded different HIP runtimes "
                f"({' and '.join(runtimes)}), which cannot share streams: install a "
                "PyTorch that uses the same ROCm as CuPy, such as the site's own build"
            )


def advise_on_missing_gpu(platform: GpuPlatform) -> str:
    """Return what to do if a CuPy for `platform` finds no GPU."""
    driver = gpu_platforms.driver_platform()
    if driver and driver is not platform:
        return (
            f"its driver is for {driver.name} and CuPy is for {platform.name}, so "
            f"uninstall that CuPy, then {driver.cupy_hint}"
        )
    names = platform.visibility_variables
    settings = [f"{name}={os.environ[name]}" for name in names if name in os.environ]
    checked = ", ".join(settings or names[:1])
    if len(settings) > 1 and names[0] in os.environ:  # Slurm may set them all alike
        checked += f" (the others count within {names[0]}, so set only that one)"
    return (
        f"run on a host with a GPU, check {platform.monitor} and {checked}, or set "
        "compute.device = 'cpu'"
    )

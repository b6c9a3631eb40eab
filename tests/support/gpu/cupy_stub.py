"""A minimal CuPy stub, for testing the CuPy adapter in a subprocess."""

import subprocess
import sys
from pathlib import Path

CUPY_STUB = """
from types import SimpleNamespace as Space


class StatusError(RuntimeError):
    def __init__(self, status, text):
        super().__init__(text)
        self.status = status


class CUDARuntimeError(StatusError):
    pass


class CUDADriverError(StatusError):
    pass


class OutOfMemoryError(MemoryError):
    pass


def no_device():
    raise CUDARuntimeError(100, "cudaErrorNoDevice: no CUDA-capable device is detected")


__version__ = "14.0"
pool = Space(get_limit=lambda: 2**30, set_limit=lambda size: None)
get_default_memory_pool = lambda: pool
streams = [Space(ptr=0)]
per_thread = Space(ptr=2, use=lambda: streams.append(per_thread))
cuda = Space(
    Stream=Space(ptds=per_thread),
    get_current_stream=lambda: streams[-1],
    MemoryHook=object,
    Device=lambda number: Space(use=lambda: None, compute_capability="70"),
    driver=Space(CUDADriverError=CUDADriverError),
    memory=Space(OutOfMemoryError=OutOfMemoryError),
    runtime=Space(
        CUDARuntimeError=CUDARuntimeError,
        is_hip=IS_HIP,
        getDeviceCount=COUNT,
        driverGetVersion=lambda: DRIVER,
        runtimeGetVersion=lambda: 13020,
        memGetInfo=lambda: (2**28, 2**33),
    ),
)
"""


def write_cupy_stub(
    folder: Path, *, count: str = "no_device", driver: int = 13000, is_hip: bool = False
) -> None:
    text = CUPY_STUB.replace("COUNT", count).replace("DRIVER", str(driver))
    (folder / "cupy.py").write_text(text.replace("IS_HIP", str(is_hip)))
    (folder / "cupyx.py").write_text("")


def run_and_capture(folder: Path, code: str = "arrays.get_device('cuda')") -> str:
    """Return the error message that running `code` produces.

    The host has a GPU driver only if `folder` has a file ``nvidia`` or ``kfd``.
    """
    program = (
        f"import sys; sys.path.insert(0, {str(folder)!r})\n"
        "from dsgd_bench import arrays\n"
        "from dsgd_bench.arrays import gpu_platforms as platforms\n"
        f"platforms.NVIDIA_DRIVER = platforms.Path({str(folder / 'nvidia')!r})\n"
        f"platforms.AMD_DRIVER = platforms.Path({str(folder / 'kfd')!r})\n"
        "from dsgd_bench.errors import DsgdError\n"
        f"try:\n    {code}\n"
        "except DsgdError as error:\n    print(error)"
    )
    process = subprocess.run(
        [sys.executable, "-c", program], check=False, capture_output=True, text=True
    )
    assert process.stderr == ""
    return process.stdout.strip()

"""Error messages for a missing GPU or a wrong CuPy, tested with a CuPy stub."""

import subprocess
import sys
from pathlib import Path

import pytest

from dsgd_bench.arrays import convnet, kernels

CUPY_STUB = """
from types import SimpleNamespace as Space


class CUDARuntimeError(RuntimeError):
    pass


class OutOfMemoryError(MemoryError):
    pass


def no_device():
    raise CUDARuntimeError("cudaErrorNoDevice: no CUDA-capable device is detected")


__version__ = "14.0"
pool = Space(get_limit=lambda: 2**30, set_limit=lambda size: None)
get_default_memory_pool = lambda: pool
cuda = Space(
    MemoryHook=object,
    Device=lambda number: Space(use=lambda: None, compute_capability="70"),
    memory=Space(OutOfMemoryError=OutOfMemoryError),
    runtime=Space(
        CUDARuntimeError=CUDARuntimeError,
        getDeviceCount=COUNT,
        driverGetVersion=lambda: DRIVER,
        runtimeGetVersion=lambda: 13020,
        memGetInfo=lambda: (2**28, 2**33),
    ),
)
"""


def write_cupy_stub(
    folder: Path, *, count: str = "no_device", driver: int = 13000
) -> None:
    text = CUPY_STUB.replace("COUNT", count).replace("DRIVER", str(driver))
    (folder / "cupy.py").write_text(text)
    (folder / "cupyx.py").write_text("")


def run_and_capture(folder: Path, code: str = "arrays.get_device('cuda')") -> str:
    """Return the error message that running `code` produces."""
    program = (
        f"import sys; sys.path.insert(0, {str(folder)!r})\n"
        "from dsgd_bench import arrays\n"
        "from dsgd_bench.errors import DsgdError\n"
        f"try:\n    {code}\n"
        "except DsgdError as error:\n    print(error)"
    )
    process = subprocess.run(
        [sys.executable, "-c", program], check=False, capture_output=True, text=True
    )
    assert process.stderr == ""
    return process.stdout.strip()


def test_missing_cupy_names_the_extra(tmp_path):
    (tmp_path / "cupy.py").write_text("raise ImportError('No module named cupy')")
    text = run_and_capture(tmp_path)
    assert "CuPy cannot be imported" in text
    assert "dsgd-bench[cuda12]" in text


def test_reports_missing_gpu(tmp_path):
    write_cupy_stub(tmp_path)
    text = run_and_capture(tmp_path)
    assert "no GPU that this process can use (cudaErrorNoDevice" in text
    assert "compute.device = 'cpu'" in text


def test_reports_old_driver_with_versions(tmp_path):
    write_cupy_stub(tmp_path, driver=12020)
    text = run_and_capture(tmp_path)
    assert "supports CUDA up to 12.2 and the installed CuPy needs 13.2" in text


def test_rejects_two_cupy_packages(tmp_path):
    write_cupy_stub(tmp_path)
    for name in ("cupy-cuda12x", "cupy-cuda13x", "cupy-xarray"):
        info = tmp_path / f"{name.replace('-', '_')}-14.0.dist-info"
        info.mkdir()
        (info / "METADATA").write_text(f"Metadata-Version: 2.1\nName: {name}\n")
    text = run_and_capture(tmp_path)
    assert "cupy-cuda12x and cupy-cuda13x are installed side by side" in text
    assert "pip uninstall cupy-cuda12x cupy-cuda13x, then" in text


def test_rejects_unsupported_precision(tmp_path):
    write_cupy_stub(tmp_path, count="lambda: 1")
    text = run_and_capture(tmp_path, "arrays.get_device('cuda', 0, 'tf32')")
    assert "compute capability 7.0, but tf32 needs" in text


@pytest.mark.parametrize(
    "error",
    [
        "cupy.cuda.memory.OutOfMemoryError('Out of memory allocating 5 bytes')",
        "cupy.cuda.runtime.CUDARuntimeError('cudaErrorMemoryAllocation: ...')",
    ],
)
def test_out_of_memory_error_names_rank_and_free_memory(tmp_path, error):
    write_cupy_stub(tmp_path, count="lambda: 1")
    code = (
        "import cupy; GPU = arrays.get_device('cuda')\n"
        f"    with GPU.catch_out_of_memory(3):\n        raise {error}"
    )
    text = run_and_capture(tmp_path, code)
    assert text.startswith("rank 3 ran out of memory on GPU 0: ")
    assert "0.25 GiB of 8 GiB are free" in text
    assert "smaller batch" in text


def test_other_driver_errors_pass_through(tmp_path):
    write_cupy_stub(tmp_path, count="lambda: 1")
    code = (
        "import cupy; GPU = arrays.get_device('cuda')\n"
        "    wrong = cupy.cuda.runtime.CUDARuntimeError\n"
        "    try:\n"
        "        with GPU.catch_out_of_memory(3):\n"
        "            raise wrong('cudaErrorLaunch')\n"
        "    except wrong as error:\n"
        "        print(error)"
    )
    assert run_and_capture(tmp_path, code) == "cudaErrorLaunch"


def test_peer_memory_is_attributed_to_current_device(tmp_path):
    """CuPy's ufuncs warn about arrays of another device."""
    write_cupy_stub(tmp_path)
    with (tmp_path / "cupy.py").open("a") as file:
        file.write(
            "import sys\n"
            "sys.modules['cupy.cuda'] = cuda\n"
            "cuda.runtime.getDevice = lambda: 3\n"
            "cuda.runtime.ipcOpenMemHandle = lambda handle, flags: 4096\n"
            "cuda.UnownedMemory = lambda ptr, size, owner, device_id=-1: device_id\n"
            "cuda.MemoryPointer = lambda memory, offset: memory\n"
            "ndarray = lambda shape, dtype, pointer: pointer\n"
        )
    code = (
        "from dsgd_bench.arrays import memory\n"
        "    print(memory.PeerIpcVector(b'', 4, 'float32').vector)"
    )
    assert run_and_capture(tmp_path, code) == "3"


def test_compile_all_compiles_every_source_file(tmp_path):
    write_cupy_stub(tmp_path)
    with (tmp_path / "cupy.py").open("a") as file:
        file.write(
            "def RawModule(code, options, name_expressions):\n"
            "    return Space(get_function=lambda name: Space(kernel=print(name)))\n"
            "empty = empty_like = ones = lambda *arguments: None\n"
        )
    code = (
        "from unittest.mock import Mock\n"
        "    from dsgd_bench.arrays import cuda\n"
        "    cuda.blas = cuda.finish = Mock()\n"
        "    cuda.compile_all()"
    )
    expected = [*kernels.name_expressions(), *convnet.name_expressions()]
    assert run_and_capture(tmp_path, code).splitlines() == expected

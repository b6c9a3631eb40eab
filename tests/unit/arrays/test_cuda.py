"""The CuPy adapter, with a CuPy stub: error messages and kernel compilation."""

import pytest

from dsgd_bench.arrays import convnet, kernels
from tests.support.gpu.cupy_stub import run_and_capture, write_cupy_stub


def test_missing_cupy_names_the_extra(tmp_path):
    (tmp_path / "cupy.py").write_text("raise ImportError('No module named cupy')")
    text = run_and_capture(tmp_path)
    assert "CuPy cannot be imported" in text
    assert "cupy-cuda12x[ctk]" in text


def test_missing_cupy_names_the_extra_that_matches_pytorch(tmp_path):
    (tmp_path / "cupy.py").write_text("raise ImportError('No module named cupy')")
    code = "sys.modules['torch.version'] = type('Version', (), {'cuda': '13.0'})"
    text = run_and_capture(tmp_path, f"{code}; arrays.get_device('cuda')")
    assert text.endswith(" install 'cupy-cuda13x[ctk]>=14.1,!=14.3.0' nvidia-nccl-cu13")


def test_reports_missing_gpu(tmp_path):
    write_cupy_stub(tmp_path)
    text = run_and_capture(tmp_path)
    assert "no GPU that this process can use (cudaErrorNoDevice" in text
    assert "compute.device = 'cpu'" in text


def test_reports_old_driver_with_versions(tmp_path):
    write_cupy_stub(tmp_path, driver=12020)
    text = run_and_capture(tmp_path)
    assert "supports CUDA up to 12.2 and the installed CuPy needs 13.2" in text


@pytest.mark.parametrize(("before", "after"), [(0, 2), (77, 77)])
def test_a_gpu_replaces_only_the_legacy_stream(tmp_path, before, after):
    write_cupy_stub(tmp_path, count="lambda: 1")
    code = f"import cupy; cupy.streams[0].ptr = {before}; arrays.get_device('cuda')"
    assert (
        run_and_capture(tmp_path, f"{code}; print(cupy.streams[-1].ptr)") == f"{after}"
    )


def test_rejects_unsupported_precision(tmp_path):
    write_cupy_stub(tmp_path, count="lambda: 1")
    text = run_and_capture(tmp_path, "arrays.get_device('cuda', 0, 'tf32')")
    assert "compute capability 7.0, but tf32 needs" in text


@pytest.mark.parametrize(
    "error",
    [
        "cupy.cuda.memory.OutOfMemoryError('Out of memory allocating 5 bytes')",
        "cupy.cuda.runtime.CUDARuntimeError(2, 'cudaErrorMemoryAllocation: ...')",
        "cupy.cuda.driver.CUDADriverError(2, 'CUDA_ERROR_OUT_OF_MEMORY: ...')",
        "sys.modules['dsgd_bench.errors'].GpuMemoryError('PyTorch reports: ...')",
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


@pytest.mark.parametrize(
    ("status", "text"),
    [
        (700, "cudaErrorIllegalAddress: an illegal memory access was encountered"),
        (712, "cudaErrorHostMemoryAlreadyRegistered"),
        (713, "hipErrorHostMemoryNotRegistered"),
    ],
)
def test_other_errors_that_mention_memory_pass_through(tmp_path, status, text):
    write_cupy_stub(tmp_path, count="lambda: 1")
    code = (
        "import cupy; GPU = arrays.get_device('cuda')\n"
        "    wrong = cupy.cuda.runtime.CUDARuntimeError\n"
        "    try:\n"
        "        with GPU.catch_out_of_memory(3):\n"
        f"            raise wrong({status}, {text!r})\n"
        "    except wrong as error:\n"
        "        print(error)"
    )
    assert run_and_capture(tmp_path, code) == text


def test_a_lack_of_pinned_memory_is_not_blamed_on_the_gpu(tmp_path):
    write_cupy_stub(tmp_path, count="lambda: 1")
    with (tmp_path / "cupy.py").open("a") as file:
        file.write(
            "def fail(*_):\n    raise CUDARuntimeError(2, 'out of memory')\n"
            "cuda.runtime.hostAlloc = fail\n"
        )
    code = (
        "import numpy; from dsgd_bench.arrays import cuda\n"
        "    with arrays.get_device('cuda').catch_out_of_memory(3):\n"
        "        cuda.PINNED_POOL.empty(2**28, numpy.dtype('float32'))"
    )
    text = run_and_capture(tmp_path, code)
    assert "cannot page-lock 1 GiB of host memory" in text
    assert "on GPU" not in text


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


def test_a_thread_gets_one_nonblocking_stream(tmp_path):
    write_cupy_stub(tmp_path, count="lambda: 1")
    with (tmp_path / "cupy.py").open("a") as file:
        file.write("streams.append(per_thread)\n")
        file.write("cuda.Stream = lambda **flags: Space(use=lambda: print(flags))\n")
    code = (
        "from concurrent.futures import ThreadPoolExecutor as Pool\n"
        "    use = arrays.get_device('cuda').use_nonblocking_stream\n"
        "    first, second = Pool(1), Pool(1)\n"
        "    for pool in (first, first, second): pool.submit(use).result()"
    )
    assert run_and_capture(tmp_path, code).split("\n") == ["{'non_blocking': True}"] * 2


def test_the_doctor_reports_a_missing_toolkit(tmp_path):
    write_cupy_stub(tmp_path, count="lambda: 1")
    with (tmp_path / "cupy.py").open("a") as file:
        file.write("def RawModule(**_):\n    raise OSError('no libnvrtc.so.12')\n")
    code = (
        "from dsgd_bench.arrays import cuda; from dsgd_bench.study import doctor\n"
        "    cuda.Gpu.describe = lambda _: {}\n"
        "    print(doctor._check_gpu().detail)"
    )
    text = run_and_capture(tmp_path, code)
    assert text.startswith("CuPy cannot compile or run kernels (no libnvrtc.so.12)")
    assert "cupy-cuda12x[ctk]" in text

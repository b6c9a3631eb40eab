"""The CuPy that the extras install, as far as it works without a driver."""

import subprocess
import sys

import pytest

from tests.support import null_driver

pytestmark = pytest.mark.skipif(
    not null_driver.BUILDS.exists(), reason="run make test-cupy"
)

IMPORT = """
from dsgd_bench.arrays import cuda, memory
from dsgd_bench.fabric.gpu import fabric
assert cuda.cupy.__file__.startswith(sys.argv[1]), cuda.cupy.__file__
"""

CONVERT_HANDLE = """
import numpy as np
import pytest
from dsgd_bench.arrays import memory

# The error of CUDA's runtime shows that the handle has reached it.
with pytest.raises(memory.runtime.CUDARuntimeError):
    memory.PeerIpcVector(bytes(range(192, 256)), 1, np.float32)
"""

COMPILE = """
from dsgd_bench.arrays import convnet, cuda, kernels
from cupy.cuda import compiler

for files, options, module in (
    (kernels.SOURCE_FILES, kernels.compiler_options(cuda.CUDA), kernels),
    ([cuda.LAYERS_SOURCE], convnet.COMPILER_OPTIONS, convnet),
):
    source = "".join(path.read_text() for path in files)
    names = tuple(module.name_expressions())
    program = compiler._NVRTCProgram(source, name_expressions=names, method="cubin")
    binary, symbols = program.compile((*options, "-ftz=true", "-arch=sm_90"))
    assert binary.startswith(b"\\x7fELF") and set(symbols) == set(names)
"""


@pytest.mark.parametrize(
    "program", [IMPORT, CONVERT_HANDLE, COMPILE], ids=["import", "IPC handle", "NVRTC"]
)
def test_what_needs_no_driver_works(program):
    preamble = "import ctypes, sys; ctypes.CDLL('libnvrtc.so.13')"
    process = subprocess.run(
        [sys.executable, "-c", preamble + program, null_driver.BUILDS / "resolved"],
        env=null_driver.cupy_environment("resolved"),
        capture_output=True,
        text=True,
        timeout=280,
        check=False,
    )
    assert process.returncode == 0, process.stderr

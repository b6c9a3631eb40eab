"""Run a program on this machine's GPUs, or on emulated ones with a CPU-only PyTorch.

Usage: ``python -m tests.support.emulated_cuda (SCRIPT.py | MODULE) [ARGUMENT...]``
"""

import runpy
import sys

from tests.support import emulated_cuda

if not emulated_cuda.is_cuda_build():
    emulated_cuda.install()
del sys.argv[0]
if sys.argv[0].endswith(".py"):
    runpy.run_path(sys.argv[0], run_name="__main__")
else:
    runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)

"""Fixtures that run the command line in a temporary directory, for GPU tests."""

import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

# same setting as in `dsgd_bench.arrays.cuda`; a test may import CuPy before that
os.environ.setdefault("CUPY_CUDA_PER_THREAD_DEFAULT_STREAM", "1")

SECONDS = 150  # a timeout for hangs; far longer than any command here takes


@pytest.fixture
def dsgd_bench(tmp_path: Path) -> Callable[..., subprocess.CompletedProcess[str]]:
    def run(*words: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [sys.executable, "-m", "dsgd_bench", *words],
            cwd=tmp_path,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=SECONDS,
            check=False,
        )

    return run

"""The build of the C extension, and its kernels under AddressSanitizer and UBSan.

A test that takes the fixture `kernel_path` runs on NumPy and on every instruction set
of the machine. Together these tests must call each kernel with all possible sizes up to
70, with a misaligned vector, and with special values.
"""

import ast
import json
import os
import re
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from dsgd_bench.arrays import compiled
from tests.support.c_compiler import COMPILER, needs_compiler
from tests.support.paths import ROOT

pytestmark = needs_compiler

SANITIZER_FLAGS = (
    "-fsanitize=address,undefined,float-cast-overflow",
    "-fno-sanitize-recover=all",
    "-Og",  # much faster to compile than -O3, and removes fewer accesses
    "--param=asan-instrumentation-with-call-threshold=0",  # also compiles faster
    "-g1",
    "-fPIC",
)


def find_library(name: str) -> str | None:
    """Return the path of one of the compiler's runtime libraries."""
    command = [*COMPILER, f"-print-file-name={name}"]
    path = subprocess.check_output(command, text=True).strip()
    return path if Path(path).is_absolute() else None


@pytest.fixture
def environment():
    """Return the environment in which Python can load a sanitized library."""
    version = subprocess.check_output([*COMPILER, "--version"], text=True)
    runtime = find_library("libasan.so")
    if "clang" in version or not runtime or not find_library("libubsan.so"):
        pytest.skip("the C compiler is not GCC with libasan and libubsan")
    # AddressSanitizer intercepts C++ exceptions, which greenlet throws.
    preloaded = filter(None, (runtime, find_library("libstdc++.so.6")))
    variables = os.environ | {
        "LD_PRELOAD": " ".join(preloaded),
        "ASAN_OPTIONS": "detect_leaks=0",  # Python does not free everything at exit
        "UBSAN_OPTIONS": "print_stacktrace=1",
    }
    if subprocess.run(
        [sys.executable, "-c", ""], env=variables, check=False
    ).returncode:
        pytest.skip("AddressSanitizer cannot start on this machine")
    return variables


def build_sanitized(folder: Path) -> Path:
    """Compile the extension with the flags in setup.py and the sanitizers."""
    setup = (ROOT / "setup.py").read_text()
    flags = ast.literal_eval(re.search(r"(?ms)^FLAGS = (\[.*?^\])", setup)[1])

    def run_compiler(*words: str | Path) -> None:
        command = [*COMPILER, *flags, *SANITIZER_FLAGS, *words]
        subprocess.run(command, cwd=folder, check=True)

    sources = ROOT.glob("dsgd_bench/arrays/csrc/*.c")
    with ThreadPoolExecutor(len(os.sched_getaffinity(0))) as pool:
        list(pool.map(lambda source: run_compiler("-c", source), sources))
    run_compiler("-shared", *folder.glob("*.o"), "-lm", "-o", "_kernels.so")
    return folder / "_kernels.so"


def test_extension_is_built_where_there_is_a_compiler():
    assert compiled.load_error() is None, (
        "to see why the build fails: DSGD_BENCH_EXTENSION=require pip install -e ."
    )


@pytest.mark.exhaustive
@pytest.mark.timeout(600)
def test_kernel_tests_pass_and_cover_every_kernel(tmp_path, environment):
    library, output = build_sanitized(tmp_path), tmp_path / "missing.json"
    runner = "tests.integration.kernels.sanitized_run"
    command = [sys.executable, "-m", runner, library, output]
    subprocess.run(command, cwd=ROOT, env=environment, check=True, timeout=500)
    missing = json.loads(output.read_text())
    assert "axpy on baseline" in missing
    gaps = [f"{kernel}: {inputs}" for kernel, inputs in missing.items() if inputs]
    assert not gaps, "\n".join(["no test passes these sizes or values to", *gaps])

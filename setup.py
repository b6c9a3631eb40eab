"""Build of the C extension with the host kernels; all metadata is in setup.cfg."""

import os
import sys
import sysconfig
from pathlib import Path

from setuptools import Extension, setup

SOURCES = Path("dsgd_bench/arrays/csrc")

FLAGS = [
    "-O3",
    # Round every operation as NumPy does: no reordering and no fused multiply-add.
    "-fno-fast-math",
    "-ffp-contract=off",
    # These allow square roots and conditions to be vectorized, and change no result.
    "-fno-math-errno",
    "-fno-trapping-math",
    "-fopenmp-simd",  # only the simd pragma: no threads and no OpenMP library
    "-fvisibility=hidden",
]

if sysconfig.get_platform().endswith("x86_64"):
    # GCC 12 moves values through MMX registers and omits emms, after which the thread's
    # x87 arithmetic (long doubles, NumPy's FFT) gives NaN.
    FLAGS.append("-mno-mmx")

# One binary serves Python 3.11 and later. Free-threaded builds have no stable ABI.
STABLE_ABI = not sysconfig.get_config_var("Py_GIL_DISABLED")

# "auto" falls back to NumPy if the build fails, as it does without a C compiler.
MODE = os.environ.get("DSGD_BENCH_EXTENSION") or "auto"
if MODE not in ("auto", "require", "skip"):
    sys.exit(f"DSGD_BENCH_EXTENSION={MODE} is not valid; use auto, require or skip")

KERNELS = Extension(
    "dsgd_bench.arrays._kernels",
    sources=sorted(path.as_posix() for path in SOURCES.glob("*.c")),
    depends=sorted(path.as_posix() for path in SOURCES.glob("*.h")),
    extra_compile_args=FLAGS,
    libraries=["m"],
    define_macros=[("Py_LIMITED_API", "0x030B0000")] if STABLE_ABI else [],
    py_limited_api=STABLE_ABI,
    optional=MODE != "require",
)

setup(
    ext_modules=[] if MODE == "skip" else [KERNELS],
    options={"bdist_wheel": {"py_limited_api": "cp311"}} if STABLE_ABI else {},
)

"""Build of the C extension, and record of the commit; all metadata is in setup.cfg."""

import json
import os
import subprocess
import sys
import sysconfig
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from setuptools import Extension, setup
from setuptools.command.build_ext import build_ext
from setuptools.command.build_py import build_py
from setuptools.command.sdist import sdist

SOURCES = Path("dsgd_bench/arrays/csrc")

COMMIT_FILE = Path("dsgd_bench/host/commit.json")
"""The commit of a distribution, which `dsgd_bench.host.provenance` puts in traces."""

FLAGS = [
    "-O3",
    "-g0",  # Python's own flags ask for debug information, which slows the build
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


def git(*arguments: str) -> str:
    """Return the output of a Git command."""
    return subprocess.run(
        ["git", *arguments], capture_output=True, check=True, text=True
    ).stdout.strip()


def record_commit(root: Path) -> None:
    """Write `COMMIT_FILE` below `root`, from Git or from the source distribution."""
    target = root / COMMIT_FILE
    target.unlink(missing_ok=True)  # it may be from an earlier build
    if COMMIT_FILE.exists():
        target.write_bytes(COMMIT_FILE.read_bytes())
        return
    try:
        git("ls-files", "--error-unmatch", "setup.py")  # not some enclosing checkout
        changes = git("status", "--porcelain", "--untracked-files=no")
        commit = {"hash": git("rev-parse", "HEAD"), "dirty": bool(changes)}
    except (OSError, subprocess.CalledProcessError):
        return
    target.write_text(json.dumps(commit))


class BuildExt(build_ext):
    """The ``build_ext`` command, which compiles the source files in parallel."""

    def build_extensions(self) -> None:
        """Build the extension; ``--parallel`` applies only to several extensions."""
        compile_serially = self.compiler.compile

        def compile_in_parallel(sources: list[str], **options: Any) -> list[str]:
            # Only three files are large, so they finish soonest by sharing the cores.
            with ThreadPoolExecutor(len(sources)) as pool:
                jobs = [
                    pool.submit(compile_serially, [source], **options)
                    for source in sources
                ]
            return [path for job in jobs for path in job.result()]

        self.compiler.compile = compile_in_parallel
        super().build_extensions()


class BuildPy(build_py):
    """The ``build_py`` command, which also records the commit."""

    def run(self) -> None:
        """Copy the package; an editable installation asks Git at run time instead."""
        super().run()
        if not self.editable_mode:
            record_commit(Path(self.build_lib))


class Sdist(sdist):
    """The ``sdist`` command, which also records the commit."""

    def make_release_tree(self, base_dir: str, files: list[str]) -> None:
        """Create the tree that is archived."""
        super().make_release_tree(base_dir, files)
        record_commit(Path(base_dir))


setup(
    cmdclass={"build_ext": BuildExt, "build_py": BuildPy, "sdist": Sdist},
    ext_modules=[] if MODE == "skip" else [KERNELS],
    options={"bdist_wheel": {"py_limited_api": "cp311"}} if STABLE_ABI else {},
)

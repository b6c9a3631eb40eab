"""Compiles the simulator on request; all else about the package is in setup.cfg.

    DSGD_BENCH_COMPILE=1 pip install .

A module is compiled if a ``.pxd`` file beside it has the C types of its classes. The
``.py`` file stays the only code, and runs as it is in every other installation.
"""

import os
from pathlib import Path

from setuptools import Extension, setup
from setuptools.command.build_ext import build_ext

DIRECTIVES = {
    "language_level": 3,
    "annotation_typing": False,  # hints are no C types: NumPy's integers pass as int
}

FLAGS = [
    "-O2",  # Python's own -O3 -g only take longer to build
    "-g0",
    "-ffp-contract=off",  # a fused multiply-add rounds once where Python rounds twice
    "-Werror=incompatible-pointer-types",  # Cython miscompiles cpdef methods as values
]


class Compile(build_ext):
    """Translates modules to C when they are built: Cython is not installed before."""

    def run(self) -> None:
        if self.editable_mode:
            raise SystemExit(
                "DSGD_BENCH_COMPILE is set for an editable installation, where "
                "compiled modules would hide every edit: unset it, or leave out -e"
            )
        from Cython.Build import cythonize

        for extension in self.extensions:
            (translated,) = cythonize(
                extension, build_dir=self.build_temp, compiler_directives=DIRECTIVES
            )
            extension.sources = translated.sources
        self.parallel = True
        super().run()


def extension(types: Path) -> Extension:
    """Return the compiled form of the module that a ``.pxd`` file is about."""
    name = ".".join(types.with_suffix("").parts)
    return Extension(name, [str(types.with_suffix(".py"))], extra_compile_args=FLAGS)


if os.environ.get("DSGD_BENCH_COMPILE", "") in ("", "0"):
    setup()
else:
    setup(
        setup_requires=["Cython>=3.1"],
        ext_modules=[*map(extension, sorted(Path("dsgd_bench").rglob("*.pxd")))],
        cmdclass={"build_ext": Compile},
    )

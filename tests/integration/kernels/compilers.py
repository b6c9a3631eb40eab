"""Bindings to the run-time compilers NVRTC and hiprtc; no GPU is needed."""

import ctypes
import importlib.util
import os
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path

NVRTC_GLOB = "nvidia/cuda_nvrtc/lib/libnvrtc.so.*"
ROCM_VARIABLE = "DSGD_BENCH_TEST_ROCM"
"""The folder of a ROCm installation; `make test-hiprtc` sets it."""


class CompileError(Exception):
    """A compilation failure, with the compiler's log."""


@dataclass(frozen=True)
class Compiler:
    """A compiler library. The two differ only in the names of functions and options.

    Attributes
    ----------
    prefix, binary : str
        The start of the functions' names, and their word for the compiled code.
    target_option : str
        The option that selects the architecture.
    cupy_options : tuple of str
        The options that CuPy adds to this project's.
    """

    library: ctypes.CDLL
    prefix: str
    binary: str
    target_option: str
    cupy_options: tuple[str, ...]

    def compile(
        self, source: str, arch: str, options: Sequence[str], expressions: list[str]
    ) -> tuple[bytes, list[str]]:
        """Return the code for e.g. ``sm_90``, and the symbol of each expression."""
        program = ctypes.c_void_p()

        def call(name: str, *arguments: object) -> None:
            if status := getattr(self.library, self.prefix + name)(*arguments):
                raise CompileError(f"status {status}: {read('ProgramLog').decode()}")

        def read(name: str) -> bytes:
            size = ctypes.c_size_t()
            call(f"Get{name}Size", program, ctypes.byref(size))
            content = ctypes.create_string_buffer(size.value)
            call(f"Get{name}", program, content)
            return content.raw

        code = source.encode()
        call("CreateProgram", ctypes.byref(program), code, b"kernels.cu", 0, None, None)
        for expression in expressions:
            call("AddNameExpression", program, expression.encode())
        words = [f"{self.target_option}={arch}", *options, *self.cupy_options]
        array = (ctypes.c_char_p * len(words))(*map(str.encode, words))
        call("CompileProgram", program, len(words), array)
        binary, symbols = read(self.binary), []
        for expression in expressions:
            symbol = ctypes.c_char_p()
            call("GetLoweredName", program, expression.encode(), ctypes.byref(symbol))
            symbols.append(symbol.value.decode())
        call("DestroyProgram", ctypes.byref(program))
        return binary, symbols


def load_nvrtc() -> Compiler | None:
    """Return NVRTC from its wheel or the system, or None if it is not installed."""
    spec = importlib.util.find_spec("nvidia")
    folders = spec.submodule_search_locations if spec else ()
    wheels = [path for at in folders for path in Path(at).parent.glob(NVRTC_GLOB)]
    library = _load_first([*map(str, sorted(wheels)), "libnvrtc.so.12", "libnvrtc.so"])
    options = "-ftz=true", "--device-as-default-execution-space"
    return library and Compiler(library, "nvrtc", "CUBIN", "-arch", options)


def load_hiprtc() -> Compiler | None:
    """Return hiprtc from `ROCM_VARIABLE`, or else the system's or None."""
    if folder := os.environ.get(ROCM_VARIABLE):
        library = ctypes.CDLL(f"{folder}/lib/libhiprtc.so")
    else:
        library = _load_first(["libhiprtc.so"])
    options = ("-fcuda-flush-denormals-to-zero",)
    return library and Compiler(library, "hiprtc", "Code", "--offload-arch", options)


def _load_first(names: Iterable[str]) -> ctypes.CDLL | None:
    for name in names:
        try:
            return ctypes.CDLL(name)
        except OSError:
            continue
    return None

"""Kernel compilation for NVIDIA's and AMD's GPUs, with the compilers that CuPy uses."""

import struct

import pytest

from dsgd_bench.arrays import convnet, kernels
from dsgd_bench.arrays.gpu_platforms import CUDA, ROCM
from tests.integration.kernels import compilers, on_host

# gfx90a (MI200) has wavefronts of 64 threads, and gfx1100 (Radeon) of 32.
GFX90A, GFX1100 = (
    pytest.param(arch, marks=pytest.mark.hiprtc) for arch in ("gfx90a", "gfx1100")
)


@pytest.fixture
def platform(arch):
    return ROCM if arch.startswith("gfx") else CUDA


@pytest.fixture
def compiler(platform):
    if platform is ROCM:
        return compilers.load_hiprtc() or pytest.skip("no hiprtc: make test-hiprtc")
    return compilers.load_nvrtc() or pytest.skip("no NVRTC: pip install '.[kernels]'")


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    "arch", ["sm_70", pytest.param("sm_90", marks=pytest.mark.ci), GFX90A, GFX1100]
)
@pytest.mark.parametrize("module", [kernels, convnet], ids=["kernels", "layers"])
def test_the_kernels_compile_without_a_gpu(compiler, platform, arch, module):
    files, options = kernels.SOURCE_FILES, kernels.compiler_options(platform)
    if module is convnet:
        files, options = [on_host.LAYERS], convnet.COMPILER_OPTIONS
    source = "".join(path.read_text() for path in files)
    names = list(module.name_expressions())
    binary, symbols = compiler.compile(source, arch, options, names)
    assert binary.startswith(b"\x7fELF")
    assert len(set(symbols)) == len(names)
    assert all(symbol.encode() in binary for symbol in symbols)


@pytest.mark.parametrize("arch", ["sm_90", GFX90A])
def test_the_options_keep_products_from_being_fused(compiler, platform, arch):
    def compile_sum(expression, options):
        source = f"__global__ void k(float* x) {{ x[0] = {expression}; }}"
        return text_section(compiler.compile(source, arch, options, ["k"])[0])

    fused = compile_sum("fmaf(x[1], x[2], x[3])", ())
    assert compile_sum("x[1] * x[2] + x[3]", ()) == fused
    assert (
        compile_sum("x[1] * x[2] + x[3]", kernels.compiler_options(platform)) != fused
    )


@pytest.mark.parametrize("arch", ["sm_90", GFX90A])
def test_reports_compile_error(compiler, arch):
    with pytest.raises(compilers.CompileError, match="no_such"):
        compiler.compile("__global__ void k() { no_such(); }", arch, (), [])


def text_section(binary):
    """Return the instructions in a 64-bit ELF file."""
    (table,) = struct.unpack_from("<Q", binary, 40)
    entry_bytes, entries = struct.unpack_from("<HH", binary, 58)
    for start in range(table, table + entries * entry_bytes, entry_bytes):
        flags, _, offset, size = struct.unpack_from("<4Q", binary, start + 8)
        if flags & 4:  # SHF_EXECINSTR
            return binary[offset : offset + size]
    raise AssertionError("there are no instructions")

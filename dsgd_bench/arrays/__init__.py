"""In-place vector operations on the host or a GPU, and host-device transfers.

The operations never allocate model-sized temporaries. Each is one fused kernel, in C on
the host and in CUDA on a GPU; without the C extension, NumPy processes the vector in
cache-sized blocks. In all cases, memory is read and written once for any number of
terms. The CuPy adapter, `dsgd_bench.arrays.cuda`, is imported only if a GPU is used.

GPU kernels run asynchronously. MPI, other threads and other processes must not read
their output before a call to `finish` or to another function that is documented as
blocking.

Elementwise host kernels give the same bits as NumPy on every instruction set, apart
from NaNs, because they keep its order of operations and use no fused multiply-add.
Reductions are equal on all instruction sets, but a norm can differ from NumPy's. The
transformer's kernels use fused multiply-add, as BLAS does, and so differ by rounding.
"""

from dsgd_bench.arrays.dispatch import (
    average,
    axpy,
    copy,
    copy_from_host,
    finish,
    get_device,
    gpu_kernels,
    to_host,
)
from dsgd_bench.arrays.vectors import (
    BLOCK_BYTES,
    HOST,
    AdamRule,
    Array,
    Device,
    Scratch,
    SgdRule,
    blocks,
    on_gpu,
)

__all__ = [
    "BLOCK_BYTES",
    "HOST",
    "AdamRule",
    "Array",
    "Device",
    "Scratch",
    "SgdRule",
    "average",
    "axpy",
    "blocks",
    "copy",
    "copy_from_host",
    "finish",
    "get_device",
    "gpu_kernels",
    "on_gpu",
    "to_host",
]

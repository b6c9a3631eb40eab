"""The MPI libraries' own queries for GPU-aware MPI, which mpi4py does not wrap."""

import ctypes

MPICH_GPU_TYPES = {"cuda": 0, "rocm": 2}
"""Values of ``MPIX_GPU_SUPPORT_CUDA`` and ``MPIX_GPU_SUPPORT_HIP``."""

QUERIES = {
    "cuda": ("MPIX_Query_cuda_support",),
    "rocm": ("MPIX_Query_hip_support", "MPIX_Query_rocm_support"),
}


def query_library(path: str, memory_kind: str) -> bool:
    """Return whether the initialized library at `path` accepts GPU buffers.

    ``MPIX_GPU_query_support`` alone decides where it exists. Cray MPICH 8 has no other
    query for AMD GPUs, and ``MPIX_Query_cuda_support`` of MPICH 3.4 fails an assertion.

    Parameters
    ----------
    memory_kind : str
        ``"cuda"`` or ``"rocm"``.
    """
    library = ctypes.CDLL(path)
    if query := getattr(library, "MPIX_GPU_query_support", None):
        is_supported = ctypes.c_int(0)
        status = query(MPICH_GPU_TYPES[memory_kind], ctypes.byref(is_supported))
        return not status and bool(is_supported.value)
    return any(getattr(library, name, lambda: 0)() for name in QUERIES[memory_kind])

"""Test suite definitions for ``tests/run.py``: the pytest launches of each suite."""

from dataclasses import dataclass, replace


@dataclass(frozen=True)
class Launch:
    """One pytest run.

    Attributes
    ----------
    paths : tuple of str
        Folders, files or node ids below ``tests/``; glob patterns are expanded.
    markers, keywords : str
        Expressions for pytest's ``-m`` and ``-k``.
    ranks : int
        MPI ranks that run pytest together; 0 runs it without MPI.
    device : str
        Where models are stored and how they are exchanged; see
        ``worlds.DEVICE_VARIABLE``.
    parallel : bool
        Whether tests may run side by side; false where they share a cluster, a GPU,
        a page or an environment.
    torch : bool
        Whether the files that import PyTorch are collected.
    kernels : str
        The host kernel path, such as ``numpy``; empty for the default.
    """

    paths: tuple[str, ...]
    markers: str = ""
    keywords: str = ""
    ranks: int = 0
    device: str = ""
    parallel: bool = True
    torch: bool = False
    kernels: str = ""


TORCH_FILES = "test_torch*.py"

WITHOUT_MPI = ("unit", "algorithms", "meta", "fuzz", "integration/compat")
CLI = "integration/cli"
MPI = "integration/mpi"
CONTRACTS = "algorithms/test_contracts.py"
ON_DEVICE = (CONTRACTS, "algorithms/test_device.py")
STAGED = (
    *ON_DEVICE,
    "algorithms/test_choco.py",
    "algorithms/test_allreduce_compressed.py",
    "algorithms/test_sgp_compressed.py",
    "algorithms/test_parameter_servers.py",
)
IPC = (*ON_DEVICE, "algorithms/test_dasgd.py", "algorithms/test_swift.py")
GOSSIP = (CONTRACTS, "algorithms/test_dpsgd.py", "algorithms/test_sgp.py")

WHOLE_TRIALS = (
    "algorithms/test_compiled_kernels.py",
    "algorithms/test_end_to_end.py",
    "algorithms/test_resuming.py",
    "algorithms/test_time_to_target.py",
    "unit/analysis/verification/test_invariants.py",
)

CORE = (
    "(allreduce or adpsgd or sgp or dasgd or odsgd) and not (compressed or quantized)"
)
"""Keywords of the core algorithms, whose contracts `make test` checks on real MPI."""

MPI_QUICK = (
    Launch(
        ("integration/mpi/test_fabric.py", "integration/mpi/test_large_counts.py"),
        "not slow",
        ranks=3,
    ),
    Launch((CONTRACTS,), "not slow", f"{CORE} and not mpi-1", ranks=3),
)

# Three ranks expose code that assumes a power of two. With four ranks, some pairs are
# not neighbors.
MPI_ALL = (
    Launch(("unit", "algorithms", MPI), ranks=3),
    Launch((CONTRACTS, MPI), keywords="not mpi-1", ranks=2),
    Launch((CONTRACTS, MPI), keywords="not mpi-1", ranks=4),
)

MPI_TRANSPORTS = (
    Launch(STAGED, ranks=3, device="stand-in:staged"),
    Launch(IPC, ranks=3, device="stand-in:ipc"),
    Launch(STAGED, ranks=3, device="stand-in:gpu-aware"),
    Launch(GOSSIP, ranks=3, device="mpi"),
)

# These need CuPy on the PYTHONPATH; see `make test-nccl`.
NCCL = "integration/nccl"
ON_NCCL = Launch(
    (NCCL, *ON_DEVICE, "algorithms/test_allreduce_compressed.py"),
    ranks=3,
    device="stand-in:nccl",
)
NCCL_LIBRARY = Launch((NCCL,), "not mpi", parallel=False)

# Other launches use the compiled kernels, if there was a compiler to build them.
ARITHMETIC = ("unit/arrays", "unit/exchanges", "unit/trial", "algorithms")
ON_NUMPY = (
    Launch(ARITHMETIC, kernels="numpy"),
    Launch((*ARITHMETIC, MPI), ranks=3, kernels="numpy"),
)

SLURM = Launch(("integration/slurm",), parallel=False)
HOSTS = Launch(("integration/hosts",), parallel=False)
PAGE = Launch(("integration/browser/test_page.py",), parallel=False)
WHEEL = Launch(("integration/wheel",), parallel=False)

SUITES: dict[str, tuple[Launch, ...]] = {
    # make test
    "quick": (Launch((*WITHOUT_MPI, CLI), "not slow"), *MPI_QUICK),
    # make test-all, with "quick"
    "slow": (Launch(WITHOUT_MPI, "slow"),),
    "cli-slow": (Launch((CLI,), "slow"),),
    "mpi-slow": MPI_ALL + MPI_TRANSPORTS,
    "torch": (Launch(("integration/torch",), torch=True),),
    "kernels": (Launch(("integration/kernels",), "not gpu"),),
    "numpy": ON_NUMPY,
    "nccl": (ON_NCCL, NCCL_LIBRARY),
    "slurm": (SLURM,),
    "hosts": (HOSTS,),
    "simgrid": (Launch(("integration/simgrid",)),),
    "page": (PAGE,),
    "wheel": (WHEEL,),
    # the tests whose outcome depends on the MPI library
    "mpi-library": MPI_ALL,
    "cli-library": (Launch((CLI,), "library"),),
    "slurm-library": (replace(SLURM, markers="library"),),
    # .ci/run
    "library-sample": (
        *MPI_QUICK,
        Launch(("integration/cli/test_run.py",), "library and not slow"),
    ),
    "slow-sample": (
        Launch(("fuzz/test_fuzz.py",), keywords="not folders-1"),
        Launch(("integration/compat",), "slow"),
        Launch(WHOLE_TRIALS, "slow", CORE),
        Launch((CONTRACTS,), keywords=f"{CORE} and not mpi-1", ranks=2),
        Launch((f"{MPI}/test_group.py",), keywords=f"{CORE} and not adpsgd", ranks=4),
        Launch(ON_DEVICE[1:], ranks=3, device="stand-in:gpu-aware"),
    ),
    "torch-sample": (
        Launch(("integration/torch",), keywords="not exhaustive", torch=True),
    ),
    "numpy-sample": (replace(MPI_QUICK[1], kernels="numpy"),),
    "nccl-sample": (
        replace(
            ON_NCCL,
            keywords="(test_nccl or test_device or test_contract_holds and "
            "(allreduce or diloco)) and not (mpi-1 or single_worker)",
        ),
    ),
    "slurm-sample": (replace(SLURM, keywords="tiny_study or test_array_requeue"),),
    "hosts-sample": (
        replace(HOSTS, keywords="traced_bytes or all_reduce_traffic_crosses"),
    ),
    "page-sample": (replace(PAGE, keywords="loads_without_errors"),),
    "wheel-sample": (replace(WHEEL, keywords="runs_by_its_name or has_compiled"),),
    # subsets of the above, for working on one area
    "serial": (Launch(WITHOUT_MPI, "not slow"),),
    "cli": (Launch((CLI,), "not slow"),),
    "mpi": MPI_ALL[:1],
    # make test-gpu
    "gpu": (
        Launch(
            ("integration/gpu", "integration/kernels"),
            "gpu",
            parallel=False,
            torch=True,
        ),
        Launch(STAGED, ranks=3, device="cuda:staged"),
        Launch(IPC, ranks=3, device="cuda:ipc"),
    ),
}

"""Test suite definitions for ``tests/run.py``: the pytest launches of each suite.

``tests/meta/test_suites.py`` checks that CI reaches every test function, and that
``make test-all`` reaches every case and repeats none under the same conditions.
"""

from dataclasses import dataclass, replace
from pathlib import PurePath


@dataclass(frozen=True)
class Launch:
    """One pytest run.

    Attributes
    ----------
    paths : tuple of str
        Folders or files below ``tests/``.
    markers : str
        An expression for pytest's ``-m``; ``pyproject.toml`` lists the markers.
    without : tuple of str
        Folders or files within `paths` that are not collected.
    ranks : int
        MPI ranks that run pytest together; 0 runs it without MPI.
    device : str
        Where models are stored and how they are exchanged; see
        ``worlds.DEVICE_VARIABLE``.
    parallel : bool
        Whether tests may run side by side; false where they share a cluster, a GPU,
        a page or an environment.
    spare_workers : int
        Parallel workers beyond one per core, for tests that wait for their ranks.
    torch : bool
        Whether the files that import PyTorch are collected.
    kernels : str
        The host kernel path, such as ``numpy``; empty for the default.
    sample : str
        The cases that are reduced to one per function: ``all``, ``slow``, or none if
        empty; see ``selection.choose_sample``.
    """

    paths: tuple[str, ...]
    markers: str = ""
    without: tuple[str, ...] = ()
    ranks: int = 0
    device: str = ""
    parallel: bool = True
    spare_workers: int = 1
    torch: bool = False
    kernels: str = ""
    sample: str = ""

    def collects(self, path: str) -> bool:
        """Return whether a file, given relative to the repository, is collected."""

        def is_within(names: tuple[str, ...]) -> bool:
            return f"{path}/".startswith(tuple(f"tests/{name}/" for name in names))

        named = is_within(self.paths) and not is_within(self.without)
        return named and (self.torch or not PurePath(path).match(TORCH_FILES))


def sampled(*launches: Launch) -> tuple[Launch, ...]:
    return tuple(replace(launch, sample="all") for launch in launches)


TORCH_FILES = "test_torch*.py"

WITHOUT_MPI = ("unit", "algorithms", "meta", "fuzz", "integration/compat")
CLI = "integration/cli"
MPI = "integration/mpi"
CONTRACTS = "algorithms/test_contracts.py"
WITH_MPI = ("unit", "algorithms", MPI)
ON_DEVICE = (CONTRACTS, "algorithms/test_device.py")
STAGED = (
    *ON_DEVICE,
    "algorithms/compressed/test_choco.py",
    "algorithms/local_steps/test_diloco.py",
    "algorithms/compressed/test_allreduce_compressed.py",
    "algorithms/compressed/test_sgp_compressed.py",
    "algorithms/servers/test_parameter_servers.py",
    "algorithms/servers/test_pipelined_servers.py",
)
IPC = (*ON_DEVICE, "algorithms/test_dasgd.py", "algorithms/gossip/test_swift.py")
GOSSIP = (CONTRACTS, "algorithms/gossip/test_dpsgd.py", "algorithms/test_sgp.py")

# The path of a trial from the command to its trace and its time to target. CI runs all
# other files, so a new one needs no entry here.
QUICK = Launch(
    (
        "algorithms",
        *(f"unit/{name}" for name in ("algorithms", "exchanges", "fabric", "graphs")),
        *(f"unit/{name}" for name in ("slowdowns", "spec", "trace", "trial")),
        "unit/analysis/metrics",
        "unit/analysis/stats",
        "unit/analysis/test_winners.py",
        "unit/config/validation/test_checks.py",
        *(f"{CLI}/test_{name}.py" for name in ("failures", "list", "plan", "run")),
        f"{CLI}/test_simulate.py",
    ),
    "quick",
    without=(  # the most expensive files of these folders
        "algorithms/test_pauses.py",
        "algorithms/test_reforming.py",
        "algorithms/test_sixteen_bit.py",
        "algorithms/test_time_to_target.py",
        "unit/exchanges/pairwise/test_staged_replicas.py",
        "unit/exchanges/sums/test_sum_replicas.py",
        "unit/fabric/gpu",
        "unit/trial/scoring/test_model_saver.py",
        "unit/trial/standard/test_omission.py",
        "unit/trial/groups/test_simulated_group.py",
        "unit/trial/scoring/test_snapshot_budget.py",
    ),
    spare_workers=0,
)

# A single rank communicates with nobody, so one launch on MPI is enough for it.
SEVERAL_RANKS = "not one_rank"
TWO_OR_THREE_RANKS = "not (one_rank or four_ranks)"
CORE_CONTRACTS = f"core or not contract and {TWO_OR_THREE_RANKS}"
"""Of the contracts, only those of the core algorithms; all other tests."""

# Three ranks expose code that assumes a power of two. With four ranks, some pairs are
# not neighbors.
MPI_CORE = Launch((CONTRACTS, MPI), "core", ranks=3)
MPI_REST = Launch(WITH_MPI, "not (core or four_ranks)", ranks=3)
TWO_RANKS = Launch((CONTRACTS, MPI), TWO_OR_THREE_RANKS, ranks=2)
FOUR_RANKS = Launch((CONTRACTS, MPI), SEVERAL_RANKS, ranks=4)

GPU_AWARE = Launch(STAGED, SEVERAL_RANKS, ranks=3, device="stand-in:gpu-aware")
MPI_TRANSPORTS = (
    Launch(STAGED, SEVERAL_RANKS, ranks=3, device="stand-in:staged"),
    Launch(IPC, SEVERAL_RANKS, ranks=3, device="stand-in:ipc"),
    GPU_AWARE,
    Launch(GOSSIP, SEVERAL_RANKS, ranks=3, device="mpi"),
)

# Algorithms reach the MPI library only through the exchanges and fabrics. The second
# launch sends models through the library instead of shared memory.
LIBRARY = (
    Launch(("unit", *ON_DEVICE, MPI), CORE_CONTRACTS, ranks=3),
    Launch((CONTRACTS,), "core", ranks=4, device="mpi"),
    *sampled(Launch((MPI,), SEVERAL_RANKS, ranks=4)),
)

# These need CuPy on the PYTHONPATH; see `make test-nccl`.
NCCL = "integration/nccl"
ON_NCCL = Launch(
    (NCCL, *ON_DEVICE, "algorithms/compressed/test_allreduce_compressed.py"),
    SEVERAL_RANKS,
    ranks=3,
    device="stand-in:nccl",
)
NCCL_LIBRARY = Launch((NCCL,), "not mpi", parallel=False)

# Other launches use the compiled kernels, if there was a compiler to build them.
ARITHMETIC = ("unit/arrays", "unit/exchanges", "unit/trial")
ON_NUMPY = (
    Launch((*ARITHMETIC, CONTRACTS), "three_ranks or not contract", kernels="numpy"),
    *sampled(Launch((*ARITHMETIC, MPI), TWO_OR_THREE_RANKS, ranks=3, kernels="numpy")),
    Launch((CONTRACTS,), "core", ranks=3, kernels="numpy"),
)

TORCH = Launch(("integration/torch",), torch=True)
OLDEST_TORCH = Launch(
    tuple(
        f"integration/torch/test_torch_{name}.py"
        for name in ("loop", "flat_optimizer", "gradients", "compat", "checkpoints")
    ),
    parallel=False,
    torch=True,
    sample="all",
)
"""Studies and loops without FSDP, Muon and the adapters, which need a later PyTorch."""

KERNELS = Launch(("integration/kernels",), "not (gpu or hiprtc)")
SIMGRID = Launch(("integration/simgrid",))
SLURM = Launch(("integration/slurm",), parallel=False)
HOSTS = Launch(("integration/hosts",), parallel=False)
LIBRARIES = Launch(("integration/libraries",), parallel=False)
PAGE = Launch(("integration/browser",), parallel=False)
WHEEL = Launch(("integration/wheel",), parallel=False)

SUITES: dict[str, tuple[Launch, ...]] = {
    # make test
    "quick": (QUICK, MPI_CORE),
    # make test-all, with "quick"
    "slow": (Launch(WITHOUT_MPI, "not quick"),),
    "cli-slow": (Launch((CLI,), "not quick"),),
    "mpi-slow": (MPI_REST,),
    "mpi-sizes": (TWO_RANKS, FOUR_RANKS),
    "mpi-transports": MPI_TRANSPORTS,
    "torch": (TORCH,),
    "oldest-torch": (OLDEST_TORCH,),
    "kernels": (KERNELS,),
    "hiprtc": (Launch(("integration/kernels/test_compiling.py",), "hiprtc"),),
    "numpy": ON_NUMPY,
    "nccl": (ON_NCCL, NCCL_LIBRARY),
    "slurm": (SLURM,),
    "hosts": (HOSTS,),
    "libraries": (LIBRARIES,),
    "simgrid": (SIMGRID,),
    "page": (PAGE,),
    "wheel": (WHEEL,),
    # the tests whose outcome depends on the MPI library
    "mpi-library": LIBRARY,
    "cli-library": (Launch((CLI,), "library"),),
    "slurm-library": (replace(SLURM, markers="library"),),
    # .ci/run, with "quick"
    "slow-sample": (
        Launch(
            (*WITHOUT_MPI, CLI),
            "not quick and (not slow or only_slow or ci)",
            sample="slow",
        ),
    ),
    "mpi-sample": sampled(
        MPI_REST,
        replace(FOUR_RANKS, markers="four_ranks"),
        replace(GPU_AWARE, paths=ON_DEVICE),
    ),
    "library-sample": (
        MPI_CORE,
        Launch((f"{CLI}/test_run.py",), "library and not slow", parallel=False),
    ),
    "torch-sample": sampled(TORCH),
    "kernels-sample": (replace(KERNELS, sample="slow"),),
    "simgrid-sample": sampled(replace(SIMGRID, parallel=False)),
    "numpy-sample": ON_NUMPY[-1:],
    "nccl-sample": sampled(ON_NCCL, NCCL_LIBRARY),
    "slurm-sample": (replace(SLURM, markers="ci or not slurm"),),
    "hosts-sample": (replace(HOSTS, markers="ci or not hosts", sample="slow"),),
    "libraries-sample": (replace(LIBRARIES, markers="ci"),),
    "page-sample": sampled(PAGE),
    "wheel-sample": sampled(WHEEL),
    # subsets of the above, for working on one area
    "serial": (Launch(WITHOUT_MPI, "not slow"),),
    "cli": (Launch((CLI,), "not slow"),),
    "mpi": (Launch(WITH_MPI, ranks=3),),
    # make test-gpu
    "gpu": (
        Launch(
            ("integration/gpu", "integration/kernels", *TORCH.paths),
            "gpu",
            parallel=False,
            torch=True,
        ),
        Launch(STAGED, ranks=3, device="cuda:staged"),
        Launch(IPC, ranks=3, device="cuda:ipc"),
    ),
}

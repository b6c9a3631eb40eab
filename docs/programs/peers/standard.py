"""The standard benchmark's all-reduce beside a bare MPI program and PyTorch's DDP.

    python -P docs/programs/peers/standard.py

Each case runs on two ranks of this host, in three interleaved pairs. The output is CSV,
in seconds per step.

all-reduce  102 MB through MPI, without any gradient time. The peer is MPI_Allreduce.
training    ResNet-50 with 4 images per rank on one core. The peer is DDP over gloo.
"""

import os
import socket
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path
from time import perf_counter

import numpy as np

PAIRS, BATCH, PARAMETERS = 3, 4, 25_557_032

OUR_SETTINGS = {
    "all-reduce": ["benchmark.gradients=emulated", "compute.seconds=1e-6"],
    "training": [
        "benchmark.gradients=computed",
        f"problem.batch={BATCH}",
        "study.budget={steps = 6, seconds = 600}",
    ],
}
COMMON_SETTINGS = [
    "algorithm.kind=allreduce-bucketed",
    "slowdown=[{kind = 'none'}]",
    "study.repeats=1",
    "compute.device=cpu",
]


def time_steps(step: Callable[[], object], warm_up: int, count: int) -> float:
    """Return the mean seconds of a step."""
    for _ in range(warm_up):
        step()
    started = perf_counter()
    for _ in range(count):
        step()
    return (perf_counter() - started) / count


def time_bare_all_reduce() -> float:
    """Time MPI_Allreduce; collective."""
    from mpi4py import MPI

    vector = np.zeros(PARAMETERS, np.float32)
    return time_steps(lambda: MPI.COMM_WORLD.Allreduce(MPI.IN_PLACE, vector), 3, 30)


def time_ddp() -> float:
    """Time a step of DDP with the benchmark's model and optimizer; collective."""
    import torch
    from mpi4py import MPI

    from dsgd_bench.problems.pytorch.large_models import resnet50

    with socket.create_server(("", 0)) as probe:  # free on all addresses
        port = probe.getsockname()[1]
    address, world = f"tcp://127.0.0.1:{MPI.COMM_WORLD.bcast(port)}", MPI.COMM_WORLD
    torch.distributed.init_process_group(
        "gloo", init_method=address, rank=world.rank, world_size=world.size
    )
    model = torch.nn.parallel.DistributedDataParallel(
        resnet50(), gradient_as_bucket_view=True
    )
    optimizer = torch.optim.SGD(model.parameters(), 0.01, momentum=0.9, fused=True)
    images, labels = torch.randn(BATCH, 3, 224, 224), torch.randint(1000, (BATCH,))

    def step() -> None:
        optimizer.zero_grad()
        torch.nn.functional.cross_entropy(model(images), labels).backward()
        optimizer.step()

    seconds = time_steps(step, 3, 4)
    torch.distributed.destroy_process_group()
    return seconds


PEERS = {"all-reduce": time_bare_all_reduce, "training": time_ddp}


def launch(*arguments: str) -> str:
    """Run Python on two ranks with one thread each, and return the output."""
    variables = os.environ | {"OMP_NUM_THREADS": "1", "GLOO_SOCKET_IFNAME": "lo"}
    command = ["mpiexec", "-n", "2", sys.executable, "-P", "-m", "mpi4py", *arguments]
    return subprocess.check_output(command, env=variables, text=True, timeout=900)


def time_benchmark(case: str) -> float:
    """Return the benchmark's seconds per step; for the all-reduce, without updates."""
    from dsgd_bench.report import read_report

    options = [f"--set={each}" for each in COMMON_SETTINGS + OUR_SETTINGS[case]]
    options += ["--transport=mpi"] * (case == "all-reduce")
    with tempfile.TemporaryDirectory() as folder:
        launch("-m", "dsgd_bench", "run", "standard", "--results", folder, *options)
        (run,) = read_report(Path(folder)).studies[0].rows
    seconds = 2 * run.trial.factors["problem.batch"] / run.times.samples_per_second
    return float(seconds * (1 - run.times.shares["update"] * (case == "all-reduce")))


def main() -> None:
    """Print every pair, and the median ratio of each case."""
    print("case,pair,dsgd_bench,peer,ratio")
    for case in PEERS:
        ratios = []
        for pair in range(PAIRS):
            ours = time_benchmark(case)
            peer = max(map(float, launch(__file__, case).split()))
            ratios.append(ours / peer)
            print(f"{case},{pair},{ours:.4g},{peer:.4g},{ratios[-1]:.3f}", flush=True)
        print(f"{case},median,,,{statistics.median(ratios):.3f}")


if __name__ == "__main__":
    if sys.argv[1:]:
        sys.stdout.write(f"{PEERS[sys.argv[1]]()}\n")
    else:
        main()

"""``bench loop``: a user's training loop against plain PyTorch and DDP."""

import argparse
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Self

from dsgd_bench.analysis.stats.medians import median, ratio_of_medians
from dsgd_bench.errors import ConfigError, GpuError, LaunchError
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.io import printing
from dsgd_bench.spec.argument_types import (
    MIB,
    format_exact_size,
    parse_count,
    parse_duration,
    parse_rank_count,
)
from dsgd_bench.spec.machine import Machine
from dsgd_bench.study.ranks import rank_process
from dsgd_bench.tools.bench import loop_gpus
from dsgd_bench.tools.bench.loop_pairs import MODELS, PAIRS, format_pairs, format_search
from dsgd_bench.tools.bench.options import BenchmarkOptions, parse_allocatable_size
from dsgd_bench.tools.bench.output import (
    fom,
    format_command,
    format_header,
    format_table,
    spread_columns,
)

CASE_RANKS = {"wrapper": 1, "allreduce": 2, "straggler": 4}
"""Number of ranks of each case that runs by default."""

PEERS_RANKS, PEERS_MODEL_BYTES = 4, 4 * MIB
"""Default number of ranks and model size of the case ``peers``."""

BALANCED_SECONDS = 0.04
"""Default emulated compute time of a mean batch in the case ``balanced``."""

GPU_RANKS, GPU_MODEL_BYTES = 2, 1024 * MIB
"""Default number of ranks and model size of the case ``gpu``."""

BALANCED_ALGORITHMS = ("allreduce", "adpsgd", "dasgd", "diloco")

BALANCED_LOOPS = {
    "plain": "torch",
    "no-straggler": "torch",
    "trainer": "transformers",
    "lightning": "lightning",
    "accelerate": "accelerate",
}
"""The loops of the case ``balanced``, and the package that each needs."""

MIN_GPU_MODEL_BYTES = 2**16
"""Smallest model of the case ``gpu``, since tiny ones have no prediction."""

OWN_OPTIONS = {
    "peers": ("ranks", "machine", "models", "pairs", "backward", "dtype"),
    "balanced": ("ranks", "machine", "steps", "loops", "algorithms"),
    "gpu": ("ranks", "machine", "variants", "batch", "profile"),
}
"""The cases that run only on request, and the options that other cases lack."""

STRAGGLER_FACTOR = 10
"""Sleep of the straggler in each step, relative to the sleep of the other ranks."""

STRAGGLER_MODEL_BYTES = 2**20
"""Model size of the straggler case, small enough for four ranks to share two cores."""

ITERATIONS_PER_ROUND = 6
"""A round of the straggler case takes many steps, so it counts as this many."""

DESCRIPTION = """\
Compare a training loop that uses DistributedOptimizer with plain PyTorch and
with DistributedDataParallel (DDP), on CPUs over gloo. The cases are:

  wrapper    1 rank: a step against plain PyTorch
  allreduce  2 ranks: a step against DDP
  straggler  4 ranks, of which one sleeps 10 times longer: the throughput of
             adpsgd-waitfree and of DDP against ranks that never communicate
  peers      any ranks and hosts: each algorithm against PyTorch's form of it,
             at the bucket size that a search finds fastest
  balanced   any ranks and hosts, with emulated compute: an epoch with
             BalancedSampler, and with DDP, if rank 0 is 4 times slower; then
             the sampler's cost without a straggler (two minutes in all)
  gpu        one GPU per rank, on any hosts: checks each algorithm's result
             against DDP over NCCL, and prints its step time, peak memory and
             transport beside DDP's and beside the prediction of recommend

The models of the case peers are large (4 tensors), small (256 tensors) and
sleeping (16 layers that sleep, as if an accelerator computed them). Its pairs:

  allreduce  allreduce and DDP
  fp16       allreduce in float16 and DDP's fp16 hook
  powersgd   powersgd and DDP's PowerSGD hook, both of rank 4
  localsgd   localsgd and PostLocalSGDOptimizer, both with a period of 8"""

Samples = dict[str, list[float]]
"""Seconds per step of each variant; the first variant is the baseline."""


@dataclass(frozen=True)
class LoopOptions(BenchmarkOptions):
    """Options of ``dsgd-bench bench loop``.

    Attributes
    ----------
    case : str
        A key of `OWN_OPTIONS` or `CASE_RANKS`; empty for all the latter, each in a job.
    size : int
        Model size in bytes, except in the straggler case.
    seconds : float
        Sleep per step of the fast ranks in the cases ``straggler`` and ``balanced``.
    steps : int
        Mean steps per rank in an epoch of the case ``balanced``.
    loops, algorithms : sequence of str
        Entries of `BALANCED_LOOPS` and of `BALANCED_ALGORITHMS`.
    machine : Path or None
        Machine file, which defines how the ranks are launched.
    models, pairs : sequence of str
        Keys of `MODELS` and of `PAIRS`.
    backward : float
        Sleep in the backward pass of the sleeping model.
    dtype : str
        Element type of the models of the case ``peers``.
    variants, batch : sequence of str, int
        Keys of `loop_gpus.VARIANTS`, and the rows of a batch, in the case ``gpu``.
    profile, predict : str, callable or None
        The network and the function with which that case predicts its step times.
    """

    ranks: int = 0
    iterations: int = 30
    warm_up: int = 3
    case: str = ""
    size: int = 100 * 2**20
    seconds: float = 0.02
    steps: int = 300
    loops: Sequence[str] = ("plain", "no-straggler")
    algorithms: Sequence[str] = BALANCED_ALGORITHMS
    machine: Path | None = None
    models: Sequence[str] = tuple(MODELS)
    pairs: Sequence[str] = tuple(PAIRS)
    backward: float = 0.24
    dtype: str = "float32"
    variants: Sequence[str] = tuple(loop_gpus.VARIANTS)
    batch: int = 8192
    profile: str = "nvlink-infiniband"
    predict: loop_gpus.Predictor | None = None

    @classmethod
    def from_argv(cls, argv: Sequence[str]) -> Self:
        """Parse the command-line arguments, exiting if they are invalid."""
        parser = cls._make_parser(
            "loop", DESCRIPTION, example="--case peers -n 4 --machine cluster.toml"
        )
        add = parser.add_argument
        add(
            "--case",
            choices=(*CASE_RANKS, *OWN_OPTIONS),
            default="",
            help="case to run (default: wrapper, allreduce and straggler)",
        )
        add(
            "-m",
            "--size",
            type=parse_allocatable_size,
            help="model size in bytes, except in the straggler case (default: "
            f"{format_exact_size(cls.size)}; peers: "
            f"{format_exact_size(PEERS_MODEL_BYTES)}; gpu: "
            f"{format_exact_size(GPU_MODEL_BYTES)})",
        )
        add(
            "--seconds",
            type=parse_duration,
            help=f"sleep per step in the straggler case (default: {cls.seconds}; "
            f"balanced: {BALANCED_SECONDS})",
        )
        _add_launch_options(parser)
        _add_peers_options(parser)
        _add_gpu_options(parser)
        return cls(**_with_case_defaults(parser, argv), argv=tuple(argv))


def _add_launch_options(parser: argparse.ArgumentParser) -> None:
    group = parser.add_argument_group("options of the cases peers, balanced and gpu")
    add = group.add_argument
    add(
        "-n",
        dest="ranks",
        type=parse_rank_count,
        metavar="N",
        help=f"number of ranks (default: {PEERS_RANKS}; gpu: {GPU_RANKS})",
    )
    add(
        "--machine",
        type=Path,
        help="machine file that defines how ranks are launched (default: this host)",
    )
    add(
        "--steps",
        type=parse_count,
        metavar="N",
        help="mean steps per rank in an epoch of the case balanced (default: "
        f"{LoopOptions.steps})",
    )
    add(
        "--loops",
        nargs="+",
        choices=BALANCED_LOOPS,
        help=f"loops of the case balanced (default: {' '.join(LoopOptions.loops)})",
    )
    add(
        "--algorithms",
        nargs="+",
        choices=BALANCED_ALGORITHMS,
        help="algorithms of the case balanced (default: all)",
    )


def _add_peers_options(parser: argparse.ArgumentParser) -> None:
    add = parser.add_argument_group("options of the case peers").add_argument
    add("--models", nargs="+", choices=MODELS, help="models to train (default: all)")
    add("--pairs", nargs="+", choices=PAIRS, help="pairs to time (default: all)")
    add(
        "--backward",
        type=parse_duration,
        metavar="SECONDS",
        help="sleep in the backward pass of the sleeping model; the forward pass "
        f"sleeps a third as long (default: {LoopOptions.backward})",
    )
    add(
        "--dtype",
        choices=("float32", "float64"),
        help=f"element type (default: {LoopOptions.dtype})",
    )


def _add_gpu_options(parser: argparse.ArgumentParser) -> None:
    add = parser.add_argument_group("options of the case gpu").add_argument
    add(
        "--variants",
        nargs="+",
        choices=loop_gpus.VARIANTS,
        help="algorithms to run; overlap is allreduce with overlap_backward=True "
        "(default: all)",
    )
    add(
        "--batch",
        type=parse_count,
        metavar="N",
        help=f"samples or tokens per GPU and step (default: {LoopOptions.batch})",
    )
    add(
        "--profile",
        help="network preset or profile file for the predicted times, as in recommend "
        f"(default: {LoopOptions.profile})",
    )


def _with_case_defaults(
    parser: argparse.ArgumentParser, argv: Sequence[str]
) -> dict[str, Any]:
    """Return the options in `argv`, and the defaults that depend on the case."""
    values = {k: v for k, v in vars(parser.parse_args(argv)).items() if v is not None}
    case = values.get("case", "")
    for owner, names in OWN_OPTIONS.items():
        for name in names:
            if name in values and name not in OWN_OPTIONS.get(case, ()):
                flag = "-n" if name == "ranks" else f"--{name}"
                parser.error(
                    f"{flag} is an option of the case {owner}: add --case {owner}"
                )
    if case not in OWN_OPTIONS:
        return values | {"ranks": CASE_RANKS.get(case, 0)}
    if values.get("ranks") == 1:
        parser.error(f"the case {case} needs at least 2 ranks: increase -n")
    if case == "gpu":
        return _with_gpu_defaults(parser, values)
    for loop in values.get("loops", ()):
        if find_spec(package := BALANCED_LOOPS[loop]) is None:
            parser.error(f"the loop {loop} needs {package}: pip install {package}")
    if case == "balanced":
        return {"ranks": PEERS_RANKS, "seconds": BALANCED_SECONDS} | values
    return {"ranks": PEERS_RANKS, "size": PEERS_MODEL_BYTES} | values


def _with_gpu_defaults(
    parser: argparse.ArgumentParser, values: dict[str, Any]
) -> dict[str, Any]:
    if values.get("size", GPU_MODEL_BYTES) < MIN_GPU_MODEL_BYTES:
        smallest = format_exact_size(MIN_GPU_MODEL_BYTES)
        parser.error(f"the case gpu needs at least {smallest}: increase --size")
    return {"ranks": GPU_RANKS, "size": GPU_MODEL_BYTES} | values


def benchmark_loop(fabric: Fabric | None, options: LoopOptions) -> None:
    """Run one case on the given ranks, or launch a job for each case."""
    if find_spec("torch") is None:
        raise ConfigError("bench loop needs PyTorch: pip install torch")
    if fabric is None:
        _launch_cases(options)
        return
    if options.case in OWN_OPTIONS:
        compare = {
            "peers": _compare_with_peers,
            "balanced": _compare_shares,
            "gpu": _compare_on_gpus,
        }[options.case]
        for lines in compare(fabric, options):
            if fabric.rank == 0:
                printing.print_lines(lines)
        return
    from dsgd_bench.tools.bench import torch_loops

    size, layers = options.size, torch_loops.DEFAULT_SHAPE.layers
    if options.case == "straggler":
        size = STRAGGLER_MODEL_BYTES
        sleep = options.seconds * (STRAGGLER_FACTOR if fabric.rank == 0 else 1)
        rounds = max(1, options.iterations // ITERATIONS_PER_ROUND)
        samples = torch_loops.time_straggler(fabric, size, sleep, rounds)
    else:
        samples = torch_loops.time_steps(fabric, size, options)
    setup = {
        "Command": format_command("loop", options.argv),
        "Model": f"{format_exact_size(size)}, {layers} {torch_loops.SETUP}",
    }
    header = format_header(fabric, f"training loop: {options.case}", setup)
    if fabric.rank == 0:
        printing.print_lines([*header, *format_results(samples, options)])


def _compare_with_peers(fabric: Fabric, options: LoopOptions) -> Iterator[list[str]]:
    """Time every pair on every model, and yield the output as it becomes known."""
    from dsgd_bench.tools.bench import torch_loops, torch_peers

    setup = {
        "Command": format_command("loop", options.argv),
        "Models": f"{format_exact_size(options.size)} of {options.dtype}, "
        f"{torch_loops.SETUP}",
        "Throughput": "steps per second relative to the peer, with a 95 % interval",
        "Difference": "largest difference between the parameters of the two sides",
    }
    yield format_header(fabric, "training loop: peers", setup)
    with torch_loops.gloo_process_group(fabric):
        for name in dict.fromkeys(options.models):
            shape, results = MODELS[name], {}
            model = torch_loops.make_model(
                options.size, shape, options.dtype, options.backward
            )
            sleep = f", backward sleep {1e3 * options.backward:g} ms" * shape.sleeps
            yield [f"# Model {name}: {len(list(model.parameters()))} tensors{sleep}"]
            for key in dict.fromkeys(options.pairs):
                results[key] = torch_peers.time_pair(
                    fabric, PAIRS[key], model, shape, options
                )
                yield format_search(key, results[key])
            yield format_pairs(name, results, options)


def _compare_shares(fabric: Fabric, options: LoopOptions) -> Iterator[list[str]]:
    """Time epochs with balanced and with equal shares, and yield the output."""
    from dsgd_bench.tools.bench import torch_balancing, torch_loops

    setup = {
        "Command": format_command("loop", options.argv),
        "Model": torch_balancing.SETUP,
        "Compute": f"emulated by sleeping, {1e3 * options.seconds:g} ms per mean batch",
        "Ratio": "the epoch's time relative to the ideal, at the sum of the speeds",
    }
    yield format_header(fabric, "training loop: balanced", setup)
    with torch_loops.gloo_process_group(fabric):
        epochs = list(dict.fromkeys(options.algorithms)), options.steps, options.seconds
        for loop in dict.fromkeys(options.loops):
            if loop == "no-straggler":
                yield torch_balancing.measure_cost(fabric, *epochs)
            else:
                yield torch_balancing.compare_epochs(fabric, loop, *epochs)


def _compare_on_gpus(fabric: Fabric, options: LoopOptions) -> Iterator[list[str]]:
    """Yield the output, and then raise `GpuError` if a result differs from DDP's."""
    from dsgd_bench.tools.bench import torch_gpus

    size = options.size
    conditions = loop_gpus.describe_job(fabric.nodes(), options.profile, size)
    setup = {
        "Command": format_command("loop", options.argv),
        "GPU": torch_gpus.select_gpu(fabric),
        "Model": f"{format_exact_size(size)}, {torch_gpus.SETUP}",
        "Batch": f"{options.batch} per GPU",
        "Predicted": f"from the row plain, with --profile {options.profile}",
        "Throughput": "steps per second relative to DDP",
        "Difference": "distance from DDP's model over DDP's update, in a float64 run",
    }
    yield format_header(fabric, "training loop: gpu", setup)
    rows = torch_gpus.measure_rows(
        fabric, options.variants, size, options.batch, options
    )
    if fabric.rank == 0:
        plain = replace(conditions, gradient_time=median(rows[loop_gpus.PLAIN].seconds))
        yield loop_gpus.format_gpu_results(rows, plain, options.predict, options)
    fabric.barrier()
    if wrong := loop_gpus.find_wrong(rows):
        raise GpuError(
            f"the results of {', '.join(wrong)} differ from DDP's: do not train with "
            "them on this machine, and report this output as a bug in dsgd-bench"
        )


def _launch_cases(options: LoopOptions) -> None:
    machine = Machine(threads_per_rank=1)
    for case, ranks in CASE_RANKS.items():
        argv = ["bench-rank", "loop", *options.argv, "--case", case]
        if rank_process.launch_subcommand(machine, ranks, argv, printing.print_line):
            raise LaunchError(f"the case {case} of bench loop failed: see its output")


def format_results(samples: Samples, options: LoopOptions) -> list[str]:
    """Return the table and the figures of merit, relative to the baseline."""
    rows, foms = [], []
    baseline = next(iter(samples.values()))
    for name, seconds in samples.items():
        relative = median(baseline) / median(seconds)
        ratio = None if seconds is baseline else ratio_of_medians(baseline, seconds)
        row = {
            "Variant": name,
            "Step(ms)": f"{1e3 * median(seconds):.4g}",
            "Throughput": f"{relative:.3f}",
            "CI": f"{ratio.low:.2f}-{ratio.high:.2f}" if ratio else "-",
        }
        spread = spread_columns("Step", seconds, options.percentiles, full=options.full)
        rows.append(row | spread)
        if seconds is not baseline:
            key = f"loop_{options.case}_{name.replace('-', '_')}_throughput"
            foms.append(fom(key, relative, "1"))
    return [*format_table(rows), *foms]

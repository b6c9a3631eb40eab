"""The ``bench`` command: microbenchmarks of the suite itself."""

import argparse

from dsgd_bench.cli.arguments import (
    Subparsers,
    add_command,
    check_output_file,
    format_section,
)
from dsgd_bench.io import printing
from dsgd_bench.spec.machine import Machine

DESCRIPTION = """\
Run a microbenchmark of the suite itself, in the style of the OSU
micro-benchmarks. MPI ranks are launched as needed."""

SUMMARIES = {
    "average": "overhead of pairwise averaging over raw MPI calls",
    "codecs": "throughput of the compression codecs",
    "exchange": "intra-node exchanges through shared memory and MPI",
    "kernels": "array operations compared with the roofline",
    "links": "traffic patterns compared with the link bandwidth",
    "loop": "a training loop compared with plain PyTorch and DDP",
    "problems": "gradient times compared with the roofline and PyTorch",
    "recording": "overhead of tracing, and accuracy of the step timers",
    "simulator": "throughput and memory use of the simulator",
    "startup": "launch and shutdown time of a trial",
    "steps": "overhead per step over a raw-MPI training loop",
    "transports": "GPU-to-GPU transfer times",
    "tuning": "CPU time of a search run compared with a full trial",
}
"""One-line summary of each benchmark, listed here so that help need not import them."""


def add_parser(subparsers: Subparsers) -> None:
    """Add the subcommand to the parser."""
    command = add_command(
        subparsers,
        "bench",
        f"{DESCRIPTION}\n\n{format_section('benchmarks', SUMMARIES)}",
        "dsgd-bench bench steps",
        "dsgd-bench bench exchange -n 4 -m 4M",
    )
    command.add_argument("name", choices=tuple(SUMMARIES), help="benchmark to run")
    command.add_argument(
        "argv",
        nargs=argparse.REMAINDER,
        metavar="...",
        help="options of the benchmark; see dsgd-bench bench NAME --help",
    )
    command.set_defaults(handler=execute)


def execute(arguments: argparse.Namespace) -> int:
    """Run one microbenchmark, launching MPI ranks if it needs them."""
    from dsgd_bench import config
    from dsgd_bench.study import results_folder
    from dsgd_bench.study.ranks import rank_process
    from dsgd_bench.tools.bench.registry import BENCHMARKS

    benchmark = BENCHMARKS[arguments.name]
    options = benchmark.options.from_argv(arguments.argv)
    check_output_file("--json", getattr(options, "json", None))
    if options.ranks == 0:
        benchmark.run(None, options)
        return 0
    rank_argv = ["bench-rank", arguments.name, *arguments.argv]
    machine_file = getattr(options, "machine", None)
    machine = (
        config.read_machine(machine_file)
        if machine_file
        else Machine(threads_per_rank=getattr(options, "threads", 1))
    )
    if output := getattr(options, "json", None):  # it has the ranks' variables
        results_folder.protect(output, machine_file, is_folder=False)
    return rank_process.launch_subcommand(
        machine, options.ranks, rank_argv, printing.print_line
    )

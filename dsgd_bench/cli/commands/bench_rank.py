"""The internal ``bench-rank`` command: one rank of a job launched by ``bench``."""

import argparse
from dataclasses import replace

from dsgd_bench.cli.arguments import Subparsers, add_command
from dsgd_bench.errors import DsgdError

DESCRIPTION = """\
Internal: run one rank of a microbenchmark. The bench command launches it."""


def add_parser(subparsers: Subparsers) -> None:
    """Add the subcommand to the parser."""
    command = add_command(
        subparsers,
        "bench-rank",
        DESCRIPTION,
        "mpiexec -n 2 dsgd-bench bench-rank steps",
    )
    command.add_argument("name", help="benchmark to run")
    command.add_argument(
        "argv", nargs=argparse.REMAINDER, help="options of the benchmark"
    )
    command.set_defaults(handler=execute)


def execute(arguments: argparse.Namespace) -> int:
    """Run this process as one rank of a benchmark."""
    from dsgd_bench.study.ranks import rank_process
    from dsgd_bench.tools.bench.registry import BENCHMARKS

    rank_process.prepare_process()
    benchmark = BENCHMARKS[arguments.name]
    options = benchmark.options.from_argv(arguments.argv)
    if getattr(options, "case", "") == "gpu":  # benchmarks are below the recommender
        from dsgd_bench.tools.recommender.prediction.single_step import predict_step

        options = replace(options, predict=predict_step)
    fabric = rank_process.connect_with_watchdog(options.ranks)
    try:
        with rank_process.heartbeat_only_watchdog(fabric):
            benchmark.run(fabric, options)
    except (DsgdError, OSError) as error:
        rank_process.abort_job(fabric, error)  # otherwise the other ranks would hang
    rank_process.finalize(fabric)
    return 0

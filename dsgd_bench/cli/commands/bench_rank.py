"""The internal ``bench-rank`` command: one rank of a job launched by ``bench``."""

import argparse

from dsgd_bench.cli.verb_parts import Verbs, add_command
from dsgd_bench.errors import DsgdError

DESCRIPTION = """\
Internal: run one rank of a microbenchmark. The bench command launches it."""


def add(verbs: Verbs) -> None:
    """Add the subcommand to the parser."""
    verb = add_command(
        verbs, "bench-rank", DESCRIPTION, "mpiexec -n 2 dsgd-bench bench-rank steps"
    )
    verb.add_argument("name", help="benchmark to run")
    verb.add_argument(
        "words", nargs=argparse.REMAINDER, help="options of the benchmark"
    )
    verb.set_defaults(verb=bench_rank)


def bench_rank(arguments: argparse.Namespace) -> int:
    """Run this process as one rank of a benchmark."""
    from dsgd_bench.bench.table import BENCHMARKS
    from dsgd_bench.study import rank_process

    rank_process.prepare_process()
    benchmark = BENCHMARKS[arguments.name]
    options = benchmark.options.from_argv(arguments.words)
    fabric = rank_process.connect_with_watchdog(options.ranks)
    try:
        with rank_process.heartbeat_only_watchdog(fabric):
            benchmark.rank(fabric, options)
    except (DsgdError, OSError) as error:
        rank_process.abort_job(fabric, error)  # otherwise the other ranks would hang
    rank_process.finalize(fabric)
    return 0

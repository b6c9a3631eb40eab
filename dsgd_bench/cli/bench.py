"""The ``bench`` command: microbenchmarks of the suite itself."""

import argparse

from dsgd_bench.cli.verb_parts import Verbs, check_target
from dsgd_bench.io import printing
from dsgd_bench.spec.machine import Machine


def add(verbs: Verbs) -> None:
    """Add the subcommand to the parser."""
    verb = verbs.add_parser(
        "bench",
        help="time the suite itself, as OSU times MPI; bench NAME -h prints more",
    )
    verb.add_argument(
        "name",
        choices=(
            "average",
            "codecs",
            "exchange",
            "kernels",
            "links",
            "problems",
            "recording",
            "simulator",
            "startup",
            "steps",
            "transports",
        ),
    )
    verb.add_argument("words", nargs=argparse.REMAINDER, metavar="...")
    verb.set_defaults(verb=bench)


def bench(arguments: argparse.Namespace) -> int:
    """Run one microbenchmark, launching MPI ranks if it needs them."""
    from dsgd_bench import config
    from dsgd_bench.bench.table import BENCHMARKS
    from dsgd_bench.study import rank_process

    benchmark = BENCHMARKS[arguments.name]
    options = benchmark.options.from_argv(arguments.words)
    check_target("--json", getattr(options, "json", None))
    if options.ranks == 0:
        benchmark.rank(None, options)
        return 0
    words = ["bench-rank", arguments.name, *arguments.words]
    named = getattr(options, "machine", None)
    machine = (
        config.read_machine(named)
        if named
        else Machine(threads_per_rank=getattr(options, "threads", 1))
    )
    return rank_process.start(machine, options.ranks, words, printing.line)

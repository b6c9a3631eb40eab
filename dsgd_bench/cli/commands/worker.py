"""The internal ``worker`` command: one rank of a trial launched by ``run``."""

import argparse
import gc
from pathlib import Path

from dsgd_bench.cli.arguments import Subparsers, add_command

DESCRIPTION = """\
Internal: run one rank of a trial. The run command launches it."""


def add_parser(subparsers: Subparsers) -> None:
    """Add the subcommand to the parser."""
    command = add_command(
        subparsers, "worker", DESCRIPTION, "dsgd-bench worker JOB_FILE"
    )
    command.add_argument("job", type=Path, help="job file in the trial's folder")
    command.add_argument(
        "--probe",
        metavar="NAME",
        help="file that must be visible beside the job file (default: no check)",
    )
    command.add_argument(
        "--series",
        action="store_true",
        help="then run the further trials that standard input names",
    )
    command.add_argument(
        "--planned-nodes",
        type=int,
        default=0,
        metavar="N",
        help="number of nodes that the launch should have (default: no check)",
    )
    command.add_argument(
        "--gpu-verdict",
        metavar="WORD",
        help="encoded result of the test of GPU-aware MPI (default: untested)",
    )
    command.set_defaults(handler=execute)


def execute(arguments: argparse.Namespace) -> int:
    """Run this process as one rank of a trial."""
    gc.disable()  # until the imports are done; see `rank_process.main`
    from dsgd_bench.fabric.gpu.gpu_aware_verdict import Verdict
    from dsgd_bench.study.ranks import rank_process

    word = arguments.gpu_verdict
    return rank_process.main(
        arguments.job,
        arguments.probe,
        is_series=arguments.series,
        planned_nodes=arguments.planned_nodes,
        gpu_verdict=Verdict.decode(word) if word else Verdict(),
    )

"""The ``submit`` command: submission of a study's missing trials as batch jobs."""

import argparse
from pathlib import Path

from dsgd_bench.cli.rerun import add_rerun_legacy
from dsgd_bench.cli.verb_parts import (
    MACHINE_HELP,
    Verbs,
    add_command,
    add_results,
    add_study,
    foresee_bugs,
    read_measured,
)

DESCRIPTION = """\
Submit the unfinished trials of a study to Slurm or to a local queue, as
configured in the machine file. Use status to follow their progress."""


def add(verbs: Verbs) -> None:
    """Add the subcommand to the parser."""
    verb = add_command(
        verbs,
        "submit",
        DESCRIPTION,
        "dsgd-bench submit smoke --machine slurm-cpu --dry-run",
        "dsgd-bench submit smoke --machine workstation",
    )
    add_study(verb)
    verb.add_argument(
        "--machine",
        type=Path,
        required=True,
        help=f"{MACHINE_HELP}; it must have a [slurm] or [local] table (required)",
    )
    add_results(verb)
    verb.add_argument(
        "--dry-run",
        action="store_true",
        help="print the job scripts without submitting them",
    )
    verb.add_argument(
        "--failed", action="store_true", help="submit only the trials that failed"
    )
    add_rerun_legacy(verb)
    verb.set_defaults(verb=submit)


def submit(arguments: argparse.Namespace) -> int:
    """Submit the missing trials to the batch system, or print a dry run."""
    from dsgd_bench.batch.groups import Submission
    from dsgd_bench.cli.commands import submit_table
    from dsgd_bench.config import shipped
    from dsgd_bench.study import unhashed_results

    study, machine = read_measured(arguments)
    changes, results = tuple(arguments.set), arguments.results.resolve()
    study = unhashed_results.adopt(study, results, record=not arguments.dry_run)
    machine_file = shipped.machine_file(arguments.machine)
    order = Submission(study, changes, machine, machine_file, results)
    foresee_bugs(study, machine, order.max_nodes)
    act = submit_table.dry_run if arguments.dry_run else submit_table.submit
    act(order, failed=arguments.failed, rerun_legacy=arguments.rerun_legacy)
    return 0

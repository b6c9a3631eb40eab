"""The ``--tune`` option of the commands that run trials, and the output of a search."""

import argparse
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from dsgd_bench.cli.arguments import add_machine_option
from dsgd_bench.cli.study_input import read_machine, read_named_study
from dsgd_bench.config.cluster import Cluster
from dsgd_bench.io import printing
from dsgd_bench.spec import argument_types
from dsgd_bench.spec.network import DEFAULT_PRESET

if TYPE_CHECKING:
    from dsgd_bench.spec.trial import Study
    from dsgd_bench.tools.tuning.study_tuning import TunedStudy, TuningSetup

DRY_RUN_NOTE = (
    "--dry-run does not tune, so this is the untuned study: for the tuned one, run "
    "dsgd-bench tune and give the file that it writes"
)


def add_tune_option(command: argparse.ArgumentParser) -> None:
    """Add the ``--tune`` option."""
    command.add_argument(
        "--tune",
        action="store_true",
        help="first tune every algorithm, as dsgd-bench tune does, and use the tuned "
        "study",
    )


def add_search_options(command: argparse.ArgumentParser) -> None:
    """Add the options that say where searches run."""
    command.add_argument(
        "--profile",
        metavar="P",
        help="network of the search, for a study without a [network] table: a preset "
        "name or a machine profile (default: profile.json if it exists, or else "
        f"{DEFAULT_PRESET})",
    )
    command.add_argument(
        "-j",
        type=argument_types.parse_count,
        metavar="N",
        help="number of searches to run in parallel; it does not affect the result "
        "(default: the number of cores)",
    )
    add_machine_option(command)


def search_setup(
    study: "Study", arguments: argparse.Namespace, profile: str | None, jobs: int | None
) -> "TuningSetup":
    """Return the setup of a command's searches."""
    from dsgd_bench.cli import login_node
    from dsgd_bench.host import provenance
    from dsgd_bench.tools.api.tuning import search_profile
    from dsgd_bench.tools.tuning.study_tuning import TuningSetup

    machine = read_machine(arguments)
    return TuningSetup(
        arguments.results,
        Cluster(search_profile(study, profile)),
        machine,
        jobs or max(1, int(provenance.usable_cores())),
        announce=printing.print_stderr,
        admit=partial(
            login_node.check_duration, arguments, study, machine, "the search"
        ),
    )


def replace_with_tuned(
    arguments: argparse.Namespace,
    changes: Sequence[str] = (),
    profile: str | None = None,
    jobs: int | None = None,
) -> bool:
    """With ``--tune``, tune the study and point `arguments` at the tuned study file.

    `changes` are overrides besides those of ``--set``. Return whether the study was
    replaced, which a dry run never does.
    """
    if not arguments.tune:
        return False
    if getattr(arguments, "dry_run", False):
        printing.print_line(DRY_RUN_NOTE)
        return False
    study = read_named_study(arguments, changes)
    _, arguments.study = tune_and_print(study, arguments, profile, jobs)
    arguments.set = []
    return True


def tune_and_print(
    study: "Study",
    arguments: argparse.Namespace,
    profile: str | None,
    jobs: int | None,
    out: Path | None = None,
) -> tuple["TunedStudy", Path]:
    """Tune a study, write the tuned study file, and print the chosen settings."""
    from threadpoolctl import threadpool_limits

    from dsgd_bench.tools.api.tuning import tune_to_file

    setup = search_setup(study, arguments, profile, jobs)
    with threadpool_limits(1):
        tuned, path = tune_to_file(study, setup, out)
    _print_choices(tuned)
    printing.print_line(f"tuned study: {path}")
    return tuned, path


def _print_choices(tuned: "TunedStudy") -> None:
    from dsgd_bench.report.tables import renderers, tuning

    searches = [
        tuning.SearchRow(outcome.task.algorithm, outcome.task.condition, outcome.record)
        for outcome in tuned.outcomes
        if outcome.record is not None
    ]
    if searches:
        table = tuning.tuning_table(searches)
        text = renderers.render_text(table, renderers.terminal_width())
        printing.print_lines(text.splitlines())
    for warning in tuned.warnings:
        printing.print_line(f"warning: {warning}")
    count = len(tuned.outcomes)
    noun = "search" if count == 1 else "searches"
    printing.print_line(f"{count} {noun} took {tuned.seconds:.0f} s")

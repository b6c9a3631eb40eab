"""The ``--rerun-legacy`` option of the commands that run trials."""

import argparse
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from dsgd_bench.spec.trial import Study


def add_rerun_legacy_option(command: argparse.ArgumentParser) -> None:
    """Add the option to a command."""
    command.add_argument(
        "--rerun-legacy",
        action="store_true",
        help="run finished trials again if their time to target has the legacy "
        "definition (trace formats 1 to 8); the old results are moved aside",
    )


def set_aside_legacy(study: "Study", arguments: argparse.Namespace) -> None:
    """Move the study's legacy trials aside if the option is given."""
    if arguments.rerun_legacy:
        from dsgd_bench.study.reuse import legacy_trials

        legacy_trials.move_to_superseded(study, arguments.results)

"""The ``plan`` command: cost estimates for a study."""

import argparse

from dsgd_bench.cli.verb_parts import (
    Verbs,
    add_command,
    add_machine,
    add_study,
    foresee_bugs,
    read,
)
from dsgd_bench.io import printing

DESCRIPTION = """\
Validate a study and list its trials with their estimated memory use, traffic
and duration. Nothing is run."""


def add(verbs: Verbs) -> None:
    """Add the subcommand to the parser."""
    verb = add_command(
        verbs, "plan", DESCRIPTION, "dsgd-bench plan smoke --set study.ranks=8"
    )
    add_study(verb)
    add_machine(verb)
    verb.set_defaults(verb=plan)


def plan(arguments: argparse.Namespace) -> int:
    """Print the estimated cost of a study without running it."""
    from dsgd_bench.cli.commands.plan_table import print_plan
    from dsgd_bench.study.plan import capacity_warnings

    study, machine = read(arguments)
    print_plan(study)
    foresee_bugs(study, machine)
    for sentence in capacity_warnings(study, machine):
        printing.print_stderr(f"dsgd-bench: {sentence}")
    return 0

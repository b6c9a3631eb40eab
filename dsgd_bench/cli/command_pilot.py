"""The pilot of the study that a command names."""

import argparse
from contextlib import nullcontext
from functools import partial

from dsgd_bench.cli import login_node
from dsgd_bench.io import printing
from dsgd_bench.problems import first_rank
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.trial import Study
from dsgd_bench.study.pilot import calibration
from dsgd_bench.study.pilot.record import PilotRecord

PREVIEW_NOTE = (
    "dsgd-bench: a pilot will first choose the settings that the study leaves open"
)


def calibrate(study: Study, arguments: argparse.Namespace, machine: Machine) -> Study:
    """Return a study with its pilot's choices; a preview takes only stored ones.

    The choices are kept in `arguments`, because a command may read its study again.
    Inside an MPI job, this is collective, and the ranks wait for the first one in the
    context ``arguments.long_wait``.
    """
    if "pilot_record" not in arguments:
        with getattr(arguments, "long_wait", nullcontext)():
            obtain = partial(_obtain_record, study, arguments, machine)
            arguments.pilot_record = first_rank.read_once(obtain)
    if arguments.pilot_record is None:
        return study
    return calibration.apply_record(study, arguments.pilot_record)


def _obtain_record(
    study: Study, arguments: argparse.Namespace, machine: Machine
) -> PilotRecord | None:
    results = getattr(arguments, "results", None)
    if results is None or getattr(arguments, "dry_run", False):
        stored = calibration.find_record(study, results) if results else None
        if stored is None:
            printing.print_stderr(PREVIEW_NOTE)
        return stored
    setup = calibration.PilotSetup(
        results,
        None if arguments.nodes_of == "network" else machine,
        printing.print_stderr,
        partial(login_node.check_duration, arguments, study, machine, "the pilot"),
    )
    with first_rank.shared_with(0, lambda value: [value]):  # the others take no part
        return calibration.obtain_record(study, setup)

"""The pilot of the study that a command names."""

import argparse
import math
import os
from contextlib import nullcontext
from functools import partial
from pathlib import Path

from dsgd_bench.cli import login_node, pilot_announcement
from dsgd_bench.config.cells import problem_parts
from dsgd_bench.io import printing
from dsgd_bench.problems import first_rank
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.trial import Study
from dsgd_bench.study import allocation
from dsgd_bench.study.pilot import calibration, duration, stored_runs
from dsgd_bench.study.pilot.record import PilotRecord
from dsgd_bench.study.pilot.runs import is_workload
from dsgd_bench.study.pilot.setup import PilotSetup
from dsgd_bench.study.pilot.stored_runs import RunsDueError
from dsgd_bench.study.submission import pilot_job

Records = dict[int, PilotRecord | None]
"""The choices for each of a study's problems, by its index."""

NO_RESULTS = Path(os.devnull)
"""The results of a command that has none, in which no record is found."""


def calibrate(study: Study, arguments: argparse.Namespace, machine: Machine) -> Study:
    """Return a study with its pilot's choices; a preview takes stored or likely ones.

    The choices are kept in `arguments`, because a command may read its study again.
    So is the study without them, as ``unpiloted``. If ``submit`` must leave the pilot
    to a job, it gets the size of the next run as ``arguments.due_ranks``.
    Inside an MPI job, this is collective: the ranks wait for the first one in the
    context ``arguments.long_wait``, and train in ``arguments.run_on_ranks``.
    """
    if "pilot_records" not in arguments:
        arguments.unpiloted = study
        arguments.pilot_records = _complete_pilot(study, arguments, machine)
    for index, chosen in arguments.pilot_records.items():
        if chosen is not None:
            study = calibration.apply_record(study, chosen, index)
    return study


def choose_setup(
    study: Study, arguments: argparse.Namespace, machine: Machine
) -> PilotSetup:
    """Return the place where a command's pilot runs."""
    is_submitted = arguments.nodes_of == "machine"
    launched_ranks = 0 if is_submitted or arguments.rank_nodes else math.inf
    if job := getattr(arguments, "pilot_job", None):
        launched_ranks = pilot_job.count_ranks(job)
    limits = [max(getattr(arguments, "ranks", None) or [0]), len(arguments.rank_nodes)]
    return PilotSetup(
        getattr(arguments, "results", NO_RESULTS),
        None if arguments.nodes_of == "network" else machine,
        partial(_announce_once, vars(arguments).setdefault("pilot_lines", set())),
        partial(login_node.check_duration, arguments, study, machine, "the pilot"),
        max_ranks=min(filter(None, limits), default=0),
        launched_ranks=launched_ranks,
        is_narrow=is_submitted or ("results" not in arguments and bool(machine.batch)),
    )


def _announce_once(printed: set[str], line: str) -> None:
    """Print a new line; inside an MPI job, the pilot is read again after each round."""
    key = line.replace("An earlier pilot", "The pilot")
    if key not in printed:
        printed.add(key)
        printing.print_stderr(line)


def _complete_pilot(
    study: Study, arguments: argparse.Namespace, machine: Machine
) -> Records:
    setup = choose_setup(study, arguments, machine)
    if arguments.rank_nodes and not arguments.ranks and not arguments.trials:
        allocation.check_mpi_job(study, arguments.rank_nodes)

    def read_once(*, is_first: bool) -> Records | RunsDueError:
        with first_rank.shared_with(0, lambda value: [value]):  # others take no part
            if is_first:
                records = _preview(study, arguments, setup)
                if setup.results == NO_RESULTS or getattr(arguments, "dry_run", False):
                    return records
            return _obtain(study, arguments, setup)

    is_first = True
    while True:
        try:
            with getattr(arguments, "long_wait", nullcontext)():
                found = first_rank.read_once(partial(read_once, is_first=is_first))
        except login_node.JobDueError as due:
            arguments.due_ranks = due.ranks
            return _forecast(study, setup)
        if not isinstance(found, RunsDueError):
            return found
        if not arguments.rank_nodes:
            # The searches of --tune follow in the same job.
            tunes = getattr(arguments, "tune", False)
            runs = study.trials if tunes else found.runs.trials[:1]
            arguments.due_ranks = max(trial.mpi_ranks for trial in runs)
            return _forecast(study, setup)
        if first_rank.is_first():
            setup.announce(stored_runs.describe_round(found.runs, found.folder))
        outcome = arguments.run_on_ranks(found.runs, machine, found.folder)
        stored_runs.check_outcome(outcome)
        is_first = False


def _preview(study: Study, arguments: argparse.Namespace, setup: PilotSetup) -> Records:
    """Announce a pilot that has yet to run, and return the stored or likely choices."""
    parts = problem_parts.list_unpiloted(study).values()
    is_preview = setup.results == NO_RESULTS or getattr(arguments, "dry_run", False)
    stored = [calibration.find_record(x, setup.results, setup.max_ranks) for x in parts]
    is_unknown = setup.results == NO_RESULTS and not is_workload(study)
    if None in stored or is_unknown:
        arguments.pilot_seconds = pilot_announcement.announce(
            study, arguments, setup, is_preview=is_preview
        )
    return _forecast(study, setup) if is_preview and not is_unknown else {}


def _forecast(study: Study, setup: PilotSetup) -> Records:
    records: Records = {}
    for index, part in problem_parts.list_unpiloted(study).items():
        if is_workload(part):
            records[index] = duration.forecast(part, setup).chosen
        else:
            records[index] = calibration.find_record(part, setup.results)
    return records


def _obtain(
    study: Study, arguments: argparse.Namespace, setup: PilotSetup
) -> Records | RunsDueError:
    """Run the pilot, and return its choices or the runs that need other ranks."""
    parts = problem_parts.list_unpiloted(study)
    try:
        records: Records = {
            index: calibration.obtain_record(part, setup)
            for index, part in parts.items()
        }
    except RunsDueError as due:
        return due
    runs = stored_runs.count_finished(setup.results / study.name)
    if runs and arguments.pilot_seconds != 0:
        setup.announce(f"The pilot has finished, and the folder keeps its {runs} runs.")
    return records

"""The ``run`` command: execution of a study on new ranks or inside an MPI job."""

import argparse
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, cast

from dsgd_bench.api.sequential_testing import run_until_significant
from dsgd_bench.bench import flags
from dsgd_bench.cli.output_options import Output, add_output_options
from dsgd_bench.cli.repeat_option import add_until_told
from dsgd_bench.cli.rerun import add_rerun_legacy, set_aside_legacy
from dsgd_bench.cli.verb_parts import (
    Verbs,
    add_command,
    add_machine,
    add_mllog,
    add_results,
    add_study,
    conclude,
    read_measured,
)
from dsgd_bench.host import environment
from dsgd_bench.spec.machine import Machine

if TYPE_CHECKING:
    from dsgd_bench.spec.trial import Study
    from dsgd_bench.study.runner import StudyOutcome

DESCRIPTION = """\
Run the trials of a study on MPI ranks and print the report. Finished trials
are skipped, so the same command resumes an interrupted study."""


def add(verbs: Verbs) -> None:
    """Add the subcommand to the parser."""
    verb = add_command(
        verbs,
        "run",
        DESCRIPTION,
        "dsgd-bench run smoke",
        "dsgd-bench run straggler --machine laptop --set study.repeats=5",
    )
    add_study(verb)
    add_machine(verb)
    add_results(verb)
    verb.add_argument(
        "--ranks",
        type=flags.ranks,
        action="append",
        metavar="N",
        help="run only the trials that have N ranks; repeatable (default: all trials)",
    )
    verb.add_argument(
        "--trials",
        type=Path,
        metavar="FILE",
        help="run only the trials listed in FILE, with one trial id at the start "
        "of each line (default: all trials)",
    )
    add_until_told(verb)
    add_rerun_legacy(verb)
    add_output_options(verb)
    add_mllog(verb)
    verb.set_defaults(verb=run)


def run(arguments: argparse.Namespace) -> int:
    """Run and report a study, on the enclosing MPI job's ranks if there is one."""
    environment.check_integer_variables()
    if environment.launcher_world_size() is not None:
        environment.limit_threads()
        return _run_in_job(arguments)
    from dsgd_bench.cli.progress import study_display
    from dsgd_bench.study import runner, unhashed_results

    study, machine = _read(arguments)
    study = unhashed_results.adopt(study, arguments.results)

    def run_all(study: "Study") -> "StudyOutcome":
        set_aside_legacy(study, arguments)
        with study_display(study) as display:
            return runner.run_study(study, machine, arguments.results, display)

    outcome, study = run_until_significant(study, run_all, arguments.until_told)
    output = Output.choose(arguments)
    return conclude(outcome, study, mllog=arguments.mllog, output=output)


def _read(arguments: argparse.Namespace) -> tuple["Study", Machine]:
    """Read study and machine; a submitted job takes its trials from its snapshot."""
    from dsgd_bench import config
    from dsgd_bench.study import job_snapshot, plan

    study = job_snapshot.read(arguments.study, arguments.trials)
    if study is None:
        return read_measured(arguments)
    if arguments.ranks:
        study = config.on_ranks(study, arguments.ranks)
    study = config.listed(study, arguments.trials)
    machine = config.read_machine(arguments.machine) if arguments.machine else Machine()
    plan.check(study, machine)
    return study, machine


def _run_in_job(arguments: argparse.Namespace) -> int:
    from dsgd_bench.cli.progress import study_display
    from dsgd_bench.study import inside_job, rank_process, unhashed_results

    rank_process.prepare_process()
    fabric = rank_process.connect_with_watchdog()
    status = 0
    try:
        study, machine = _read(arguments)
        if any(trial.inputs or trial.sources for trial in study.trials):
            with rank_process.heartbeat_only_watchdog(fabric):
                if fabric.rank == 0:
                    study = unhashed_results.adopt(study, arguments.results)
                study = fabric.gather(None if fabric.rank else study)[0]

        def run_all(study: "Study") -> "StudyOutcome":
            if arguments.rerun_legacy:
                with rank_process.heartbeat_only_watchdog(fabric):
                    if fabric.rank == 0:
                        set_aside_legacy(study, arguments)
                    fabric.barrier()
            with study_display(study, silent=fabric.rank > 0) as display:
                return inside_job.run_study_in_mpi_job(
                    study, machine, arguments.results, display, fabric
                )

        def agreed(ask: Callable[[], "Study | None"]) -> "Study | None":
            with rank_process.heartbeat_only_watchdog(
                fabric
            ):  # reading many traces can be slow
                answer = ask() if fabric.rank == 0 else None
                return cast("Study | None", fabric.gather(answer)[0])

        outcome, study = run_until_significant(
            study, run_all, arguments.until_told, agreed
        )
        with rank_process.heartbeat_only_watchdog(
            fabric
        ):  # plotting many trials can be slow
            if fabric.rank == 0:
                output = Output.choose(arguments, in_job=True)
                status = conclude(outcome, study, mllog=arguments.mllog, output=output)
            fabric.barrier()
    except Exception as error:  # noqa: BLE001 - otherwise the other ranks would hang
        rank_process.abort_job(fabric, error)
    rank_process.finalize(fabric)
    return status

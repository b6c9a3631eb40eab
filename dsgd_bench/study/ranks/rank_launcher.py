"""The launching process's control of ranks, which it keeps for a `series` of trials."""

import sys
from collections.abc import Hashable, Iterable
from contextlib import ExitStack, suppress
from typing import NamedTuple, Self

from dsgd_bench.errors import HangError
from dsgd_bench.fabric.gpu.gpu_aware_verdict import Verdict
from dsgd_bench.host import processes
from dsgd_bench.host.processes import LineCallback, RunningCommand
from dsgd_bench.io.trial_folder import TrialFolder, TrialOutcome
from dsgd_bench.spec.job import Job
from dsgd_bench.spec.trial import Trial
from dsgd_bench.study import allocation
from dsgd_bench.study.ranks import launch, series, shared_folder
from dsgd_bench.study.ranks.gpu_aware_launch import find_verdict, needs_test
from dsgd_bench.study.ranks.series import Assignment, identify_series
from dsgd_bench.study.ranks.watchdog import HeartbeatMonitor


class _WaitingRanks(NamedTuple):
    """Ranks between two trials, with the heartbeat monitor of the previous one."""

    command: RunningCommand
    series_key: Hashable
    monitor: HeartbeatMonitor


class RankLauncher:
    """Context manager that provides each trial with ranks, and ends the last ones.

    At most one set of ranks exists at a time, so idle ones never disturb a trial. With
    `keeps_ranks`, they wait after every trial, because a plan's next one is not known.
    """

    def __init__(self, *, keeps_ranks: bool = False) -> None:
        self._keeps_ranks = keeps_ranks
        self._launch = ExitStack()
        self._waiting: _WaitingRanks | None = None

    @property
    def has_ranks(self) -> bool:
        """Whether ranks are waiting for a trial."""
        return self._waiting is not None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        with self._launch:
            if not any(exception):
                self.dismiss()

    def run(
        self,
        job: Job,
        folder: TrialFolder,
        open_trials: Iterable[Trial],
        listen: LineCallback,
    ) -> int:
        """Run a trial, and pass its output to `listen`; return the launcher's status.

        If one of the `open_trials` can use the ranks, they stay, and the status is 0.

        Raises
        ------
        HangError
            If the ranks send no heartbeat. As after any error, they are terminated.
        LaunchError
            If they cannot be started.
        """
        key = identify_series(job.trial, job.machine, is_planned=self._keeps_ranks)
        has_successor = key is not None and (
            self._keeps_ranks
            or any(
                trial != job.trial and identify_series(trial, job.machine) == key
                for trial in open_trials
            )
        )
        if self._waiting and (
            self._waiting.series_key != key or needs_test(job.trial, job.machine)
        ):
            self.dismiss()

        with shared_folder.probe_file(folder.path) as probe, ExitStack() as cleanup:
            cleanup.push(self._launch)
            command = self._reuse(job, folder, probe)
            if command is None:
                verdict = find_verdict(job.trial, job.machine, open_trials, folder.path)
                command = self._start(
                    job, folder, probe, verdict, is_series=has_successor
                )
            elif not has_successor:
                command.send_line("")
            monitor = _create_monitor(job, folder)
            last_line = series.WAITING_LINE if has_successor else None
            if command.follow(listen, monitor, until=last_line):
                self._waiting = _WaitingRanks(command, key, monitor)
                cleanup.pop_all()
                return 0
            return command.wait()

    def _start(
        self,
        job: Job,
        folder: TrialFolder,
        probe: str,
        verdict: Verdict | None,
        *,
        is_series: bool,
    ) -> RunningCommand:
        ranks, machine = job.trial.mpi_ranks, job.machine.with_env(job.trial.env)
        placement = allocation.placement_options(job.trial, machine)
        command = launch.trial_command(
            folder.job, ranks, machine, sys.executable, placement
        )
        nodes = allocation.count_planned_nodes(job.trial, machine)
        command[-1:-1] = [f"--planned-nodes={nodes}", "--probe", probe]
        if verdict:
            command.insert(-1, f"--gpu-verdict={verdict.encode()}")
        if is_series:
            command.insert(-1, "--series")
        environment = launch.launcher_environment(ranks, machine, sys.executable)
        return self._launch.enter_context(
            processes.running(command, environment, folder.log, has_input=is_series)
        )

    def _reuse(
        self, job: Job, folder: TrialFolder, probe: str
    ) -> RunningCommand | None:
        """Return the waiting ranks once they have started the trial, or else None.

        Ranks that have died or hung since their previous trial thus fail no other.
        """
        if self._waiting is None:
            return None
        command, self._waiting = self._waiting.command, None
        command.switch_log(folder.log)
        command.send_line(Assignment(folder.job, probe).to_line())
        with suppress(HangError):
            monitor = _create_monitor(job, folder)
            if command.follow(on_poll=monitor, until=series.REUSED_LINE):
                return command
        self._launch.close()
        return None

    def dismiss(self) -> None:
        """End any waiting ranks; their results are complete, however they exit."""
        waiting, self._waiting = self._waiting, None
        if waiting is not None:
            with suppress(HangError), self._launch:
                waiting.command.send_line("")
                waiting.command.follow(on_poll=waiting.monitor)


def _create_monitor(job: Job, folder: TrialFolder) -> HeartbeatMonitor:
    """Return the heartbeat monitor of a trial, whose rank 0 touches the job file."""

    def has_outcome() -> bool:
        return folder.outcome != TrialOutcome.MISSING

    watchdog = job.machine.watchdog
    return HeartbeatMonitor(watchdog, folder.job, folder.log, has_outcome=has_outcome)

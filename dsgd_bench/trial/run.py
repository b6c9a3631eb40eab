"""One rank's run of a trial: warm-up, training, evaluation and checkpointing."""

import math
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, cast

import msgspec
import numpy as np
from msgspec import Struct

from dsgd_bench import arrays, problems, trace
from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.arrays import Array, Device
from dsgd_bench.config.identity import trial_id
from dsgd_bench.errors import AlgorithmError
from dsgd_bench.exchanges.checkpoint_state import INCOMPLETE, CheckpointState
from dsgd_bench.fabric import preflight
from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.wrapped import WrappedFabric
from dsgd_bench.host import milestones
from dsgd_bench.host.cpu_contention import CpuMeter
from dsgd_bench.io import printing
from dsgd_bench.io.trial_folder import TrialFolder
from dsgd_bench.plugins import loader
from dsgd_bench.problems import Evaluation, Problem, first_rank, sharing
from dsgd_bench.problems.base import metric_of
from dsgd_bench.spec.machine import GpuSpec
from dsgd_bench.spec.memory import PROVENANCE_KEY, MemoryDemand, SnapshotBudget
from dsgd_bench.spec.trial import BudgetSpec, Trial
from dsgd_bench.trace.checkpoint import Checkpoint
from dsgd_bench.trace.evaluations import Evaluations
from dsgd_bench.trace.gathered_shard import GatheredShardWriter
from dsgd_bench.trace.progress import EvaluationLog
from dsgd_bench.trial import devices, mpi_baseline, preflight_reuse
from dsgd_bench.trial.budget import total_samples
from dsgd_bench.trial.checkpoint_saver import CheckpointSaver, SegmentEnd
from dsgd_bench.trial.checkpoint_upgrade import upgrade_optimizer_arrays
from dsgd_bench.trial.loading import loader_processes
from dsgd_bench.trial.scoring import final_all_reduce
from dsgd_bench.trial.scoring.evaluation import (
    EvaluationSettings,
    ProgressCallback,
    evaluate,
)
from dsgd_bench.trial.scoring.evaluation_limits import choose_limits, evaluated_held_out
from dsgd_bench.trial.scoring.evaluation_team import RankTeam, StopCheck
from dsgd_bench.trial.scoring.snapshot_budget import agree_on_budget, free_unused_models
from dsgd_bench.trial.scoring.targets import prepare_for_target
from dsgd_bench.trial.segments import Recording, TimedPhase, TimedPhaseResult
from dsgd_bench.trial.shared_state import SharedState

if TYPE_CHECKING:
    from dsgd_bench.fabric.mpi.fabric import MpiFabric
    from dsgd_bench.trial.groups.group_worker import GroupGradient
    from dsgd_bench.trial.scoring.model_saver import ModelSaver
    from dsgd_bench.trial.standard.trial_length import TrialLength

LONG_TRAINING_SECONDS = 60.0
"""Training time from which a checkpoint is written before the evaluation."""


class _StateLoss(Struct, frozen=True):
    """The component whose state a checkpoint lacks, and how to change that."""

    subject: str
    remedy: str


class _OpenRun(Struct, frozen=True):
    """The objects that one rank's training and evaluation share."""

    problem: Problem
    fabric: Fabric
    shard: trace.ShardWriter | trace.MemoryShardWriter
    recording: Recording
    checkpoints: CheckpointSaver | None
    models: "ModelSaver | None"
    start_offset: tuple[float, float]


def _check_restart_advanced(
    fabric: Fabric, discarded: Checkpoint, loss: _StateLoss
) -> None:
    """Fail a restarted trial that would be requeued forever; collective."""
    if fabric.agree(fabric.ledger.steps - discarded.step, sum) <= 0:
        raise AlgorithmError(
            f"{loss.subject} loses state when stopped, and the restarted trial was "
            "stopped again without getting further: give the job enough time for the "
            f"whole trial, or {loss.remedy}"
        )


class TrialRun(Struct, frozen=True):
    """A trial with its output folder and run settings, to be called on each rank.

    Attributes
    ----------
    trial : Trial
        The trial to run.
    folder : Path
        The trial's folder, which must exist.
    study : str
        Name of the study it belongs to.
    progress : str
        ``"auto"``, ``"thread"`` or ``"none"``: whether to use an MPI progress thread.
    provenance : dict
        Description of the hardware and software, stored in the trace.
    stop : callable, optional
        Called on rank 0; returns whether to stop before the budget is exhausted.
    resumes : bool
        Whether a stopped trial resumes from a checkpoint instead of restarting.
    gpu : GpuSpec
        GPU settings of the machine.
    transport : str
        Intra-node transport for vectors in host memory; see
        `fabric.mpi.shared_memory_fabric`.
    earlier_trace : Path, optional
        Trace of an earlier trial of this run, whose preflight result may be reused.
    shared : SharedState, optional
        State shared by all ranks, if they are simulated in this process.
    on_evaluation_progress : callable, optional
        Called on rank 0 with the progress of the evaluation.
    demand : MemoryDemand, optional
        The largest memory demand among the trials that are compared with this one.
    group_gradient : GroupGradient, optional
        The ranks of this worker, if it has several; set by the run itself.
    length : TrialLength, optional
        The length of a trial with marked gradients; set by the run itself.
    """

    trial: Trial
    folder: Path
    study: str
    progress: str
    provenance: dict[str, Any]
    stop: Callable[[], bool] | None = None
    resumes: bool = True
    gpu: GpuSpec = GpuSpec()
    transport: Literal["auto", "shared", "mpi"] = "auto"
    earlier_trace: Path | None = None
    shared: SharedState | None = None
    on_evaluation_progress: ProgressCallback | None = None
    demand: MemoryDemand | None = None
    group_gradient: "GroupGradient | None" = None
    length: "TrialLength | None" = None

    def __call__(self, fabric: Fabric) -> bool:
        """Run or resume this rank's part of the trial; collective.

        Returns
        -------
        bool
            Whether the trial is finished. If not, it was stopped.

        Raises
        ------
        ConfigError
            If the problem, the graph and the number of ranks are incompatible, or if
            the trial does not fit in memory.
        TraceError
            If the trace cannot be written or a checkpoint cannot be read.
        GpuError
            If a GPU has too little memory.
        OmittedError
            If the trial belongs to a benchmark that leaves it out.
        """
        device = devices.select_device(fabric, self.trial.compute, self.gpu)
        devices.free_cached_memory(device)
        with device.catch_out_of_memory(fabric.rank):
            problem = self._problem(fabric, device)
            self._check_plugins(problem, fabric)
            with loader_processes(self.trial, problem, fabric):
                return self._run_problem(fabric, device, problem)

    def _run_problem(self, fabric: Fabric, device: Device, problem: Problem) -> bool:
        run = self
        if autotunes := self.trial.compute.precision == "mixed":
            from dsgd_bench.trial import batch_sizes  # other trials do not need it

            batch_sizes.enable_autotuning(problem, self.trial, fabric.rank)
        if self.trial.may_be_omitted:
            from dsgd_bench.trial.standard import benchmark_setup  # on demand

            found, length = benchmark_setup.prepare(fabric, self.trial, problem, device)
            provenance = self.provenance | found
            run = msgspec.structs.replace(self, provenance=provenance, length=length)
        if autotunes:
            batch_sizes.warm_up_batch_sizes(fabric, self.trial, problem)
        if self.trial.ranks_per_worker > 1 and fabric.kind == "mpi":
            return run._run_in_group(cast("MpiFabric", fabric), device, problem)
        return run._run(fabric, device, problem)

    def _run_in_group(
        self, world: "MpiFabric", device: Device, problem: Problem
    ) -> bool:
        """Run the trial on the groups' leaders, for which the other ranks compute."""
        from dsgd_bench.fabric.mpi.group import RankGroup
        from dsgd_bench.trial.groups.group_worker import GroupGradient

        group = RankGroup(world, self.trial.ranks_per_worker)
        everyone = world.describe()
        group.vectors = devices.group_vectors(
            group, device, problem.dimension, problem.dtype, self.transport, self.gpu
        )
        group_gradient = GroupGradient(group, self.trial.problem.batch)
        if group.leaders is None:
            finished = group_gradient.follow(self.trial, problem, world.rank)
        else:
            provenance = self.provenance | group.describe(everyone)
            run = msgspec.structs.replace(
                self, provenance=provenance, group_gradient=group_gradient
            )
            finished = run._run(group.leaders, device, problem)
            group_gradient.dismiss(finished=finished)
        group.close()
        return finished

    def _run(self, fabric: Fabric, device: Device, problem: Problem) -> bool:
        saver = self._model_saver(problem)
        snapshot_budget = self._snapshot_budget(problem, fabric)
        base = fabric
        fabric, provenance = self._connect(base, device, problem)
        if snapshot_budget and snapshot_budget.is_notable:
            provenance[PROVENANCE_KEY] = msgspec.to_builtins(snapshot_budget)
        reused = preflight_reuse.reuse_preflight(fabric, self.earlier_trace, provenance)
        verdict = reused or preflight.preflight(fabric, self.progress)
        milestones.record_phase_end("preflight")
        self._phase(problem).warm_up(fabric)
        self._free_unused_models(problem)
        metadata = self._metadata(fabric, problem, verdict, provenance)
        saved = self._last_checkpoint(fabric)
        obstacle = self._resume_obstacle(fabric, saved)
        checkpoint = None if obstacle else saved
        recording = self._phase(problem).recording(
            fabric.rank, checkpoint, snapshot_budget
        )
        offset = fabric.clock_offset()
        with self._open_shard(base, metadata, checkpoint) as shard:
            writer = None
            if self.resumes and isinstance(shard, trace.ShardWriter):
                writer = CheckpointSaver(
                    self.trial, self.folder, fabric, shard, recording.snapshots
                )
            run = _OpenRun(problem, fabric, shard, recording, writer, saver, offset)
            try:
                if self._pauses or (checkpoint and checkpoint.trained):
                    finished = self._run_from_pause(run, checkpoint)
                else:
                    finished = self._run_at_once(run, saved, obstacle)
            except sharing.EvaluationStoppedError:
                finished = False
        fabric.barrier()  # every shard is closed
        if self.shared is None:
            milestones.record_phase_end("trial")
            self._merge(fabric, shard, finished, saver)
            milestones.record_phase_end("merging")
        return finished

    @property
    def _pauses(self) -> bool:
        return self.trial.pauses and not (self.shared and self.shared.live)

    def _run_at_once(
        self, run: _OpenRun, saved: Checkpoint | None, obstacle: _StateLoss | None
    ) -> bool:
        """Train without pauses, and evaluate; return whether the trial is finished."""
        fabric, writer = run.fabric, run.checkpoints
        result = self._train(run, None if obstacle else saved, self.trial.budget)
        offsets = run.start_offset, fabric.clock_offset()
        if fabric.agree(result.stopped, any):
            if writer is not None:
                if saved and obstacle:
                    _check_restart_advanced(fabric, saved, obstacle)
                state = result.state.export()
                writer.save(
                    {name: arrays.to_host(array) for name, array in state.items()},
                    SegmentEnd.agree(fabric, result.elapsed, offsets),
                )
            return False
        if writer is None or self.trial.failures.reforms:
            self._finish(run, result)
            return True
        end = SegmentEnd.agree(fabric, result.final.time, offsets)
        save = partial(writer.save, {"model": result.final.x}, end, trained=True)
        if is_long := end.elapsed >= LONG_TRAINING_SECONDS:
            save()
        try:
            self._finish(run, result, is_saved=is_long)
        except sharing.EvaluationStoppedError:
            if not is_long:
                save()
            raise
        return True

    def _run_from_pause(self, run: _OpenRun, checkpoint: Checkpoint | None) -> bool:
        """Train with pauses, unless that is done, and evaluate; see `_run_at_once`."""
        # Short trials do not need these modules.
        from dsgd_bench.trial.pauses import PausedTraining
        from dsgd_bench.trial.scoring.epoch_evaluation import EpochEvaluation

        trial, problem, fabric, epochs = self.trial, run.problem, run.fabric, None
        if checkpoint is not None:  # discard the counters of the warm-up
            ledger = fabric.ledger
            ledger.open(checkpoint.step, checkpoint.elapsed)
        if trial.measure.evaluate_every:
            score = partial(self._score, problem, fabric)
            models = self.shared.saver if self.shared else run.models
            epochs = EpochEvaluation(trial, problem, fabric, score, self.folder, models)
        train, writer = partial(self._train, run), run.checkpoints
        final = PausedTraining(
            trial, problem, fabric, run.shard, train, self.stop, writer, epochs
        ).run(checkpoint)
        if final is None:
            return False
        snapshots, table = run.recording.snapshots, epochs.table if epochs else None
        result = TimedPhaseResult(
            snapshots, final, final.time, CheckpointState(), False
        )
        self._finish(run, result, table, is_saved=writer is not None)
        return True

    def _train(
        self, run: _OpenRun, checkpoint: Checkpoint | None, limits: BudgetSpec
    ) -> TimedPhaseResult:
        phase = msgspec.structs.replace(self._phase(run.problem), limits=limits)
        # Divergence is a valid result.
        with np.errstate(all="ignore"), self._measure_cpus(run.fabric, run.shard):
            return phase.run(run.fabric, run.shard, checkpoint, run.recording)

    def _finish(
        self,
        run: _OpenRun,
        result: TimedPhaseResult,
        evaluations: Evaluations | None = None,
        *,
        is_saved: bool = False,
    ) -> None:
        """Complete the shard, with the evaluation of snapshots unless one is given."""
        fabric, end_offset = run.fabric, run.fabric.clock_offset()
        if self.shared is not None and (live := self.shared.live):
            evaluations = live.finish(fabric, result.final)
            seconds = live.all_reduce_seconds
        else:
            seconds = self._time_final_all_reduce(run.problem, fabric)
        if evaluations is None:
            evaluations = self._evaluate(run, result, seconds, is_saved=is_saved)
        run.shard.drained["final_all_reduce"] = seconds
        run.shard.finish(evaluations, run.start_offset, end_offset)

    @contextmanager
    def _measure_cpus(
        self, fabric: Fabric, shard: trace.ShardWriter | trace.MemoryShardWriter
    ) -> Iterator[None]:
        """Record the CPU contention during the block, unless simulated; collective."""
        if fabric.kind != "mpi":
            yield
            return
        meter = (
            self.group_gradient.meter
            if self.group_gradient
            else CpuMeter(fabric.gather)
        )
        fabric.barrier()  # the ranks' CPU times must cover the same interval
        meter.start()
        yield
        fabric.barrier()
        shard.drained |= meter.stop()

    def _model_saver(self, problem: Problem) -> "ModelSaver | None":
        """Return this rank's saver, if any; a simulation has one for all ranks."""
        if not self.trial.measure.save_models or self.shared is not None:
            return None
        from dsgd_bench.trial.scoring.model_saver import (
            ModelSaver,  # others do not need it
        )

        lasting = bool(self.trial.measure.evaluate_every)
        return ModelSaver(problem, self.folder, lasting=lasting)

    def _snapshot_budget(
        self, problem: Problem, fabric: Fabric
    ) -> SnapshotBudget | None:
        """Return the snapshot budget, or None if no snapshots are taken; collective."""
        if not self.trial.trains or (self.shared is not None and self.shared.live):
            return None
        return agree_on_budget(
            fabric, self.trial, problem, self.demand, self.earlier_trace
        )

    def _free_unused_models(self, problem: Problem) -> None:
        if self.shared is None:  # simulated ranks would each scan the whole process
            free_unused_models(problem)

    def _connect(
        self, fabric: Fabric, device: Device, problem: Problem
    ) -> tuple[Fabric, dict[str, Any]]:
        """Return the fabric with its transport, and the provenance; collective."""
        transport = self.transport if device.kind == "cpu" else self.gpu.transport
        nbytes = problem.dimension * problem.dtype.itemsize
        baseline = mpi_baseline.time_baseline(
            fabric, self.trial, nbytes, self.provenance
        )
        connect = partial(devices.with_transport, fabric, device, transport, nbytes)
        if self.length is None:
            fabric = connect(self.gpu)
        else:
            from dsgd_bench.trial.standard.benchmark_setup import (
                has_collectives,
                time_all_reduce,
            )

            fabric = connect(self.gpu, has_collectives=has_collectives(self.trial))
            baseline |= time_all_reduce(fabric, self.trial, problem)
        return fabric, self.provenance | devices.describe(fabric, device) | baseline

    def _merge(
        self,
        fabric: Fabric,
        shard: trace.ShardWriter | trace.MemoryShardWriter,
        finished: bool,
        saver: "ModelSaver | None",
    ) -> None:
        """Merge the shards of a finished trial, and close the fabric; collective."""
        is_gathered = finished and isinstance(shard, GatheredShardWriter)
        shards = cast(GatheredShardWriter, shard).gather() if is_gathered else {}
        if fabric.rank == 0 and finished:
            if shards:
                trace.write_trace(self.folder, shards)
            else:
                trace.merge(self.folder)
            if saver is not None:
                saver.publish()
            if trace.checkpoint.find(self.folder):  # no kill may find neither of them
                TrialFolder(self.folder).ready.touch()
            trace.checkpoint.discard(self.folder)
        fabric.barrier()
        if isinstance(fabric, WrappedFabric):
            fabric.close()

    def _metadata(
        self,
        fabric: Fabric,
        problem: Problem,
        verdict: preflight.PreflightResult,
        provenance: dict[str, Any],
    ) -> trace.TrialMetadata:
        """Return the trace metadata that is known before the trial starts."""
        trial = self.trial
        algorithm = ALGORITHMS[trial.algorithm.kind]
        scale = fabric.ledger.traffic.scale
        sample = 0 if trial.measure.evaluate_every else trial.measure.sample
        held = evaluated_held_out(problem, sample)
        validation: dict[str, Any] = {"held_out_samples": held}
        if metric := metric_of(problem):
            validation["metric_name"] = metric.name
        if caveats := getattr(problem, "caveats", None):
            validation["workload_caveats"] = caveats
        if settings := getattr(problem, "mixed_precision", ""):
            validation["mixed_precision"] = settings
        return trace.TrialMetadata(
            trial=trial,
            study=self.study,
            provenance=provenance | validation,
            progress=verdict,
            epoch_samples=problem.samples,
            fabric=fabric.kind,
            servers=algorithm.servers(trial.algorithm.settings, fabric.size),
            staleness=algorithm.staleness,
            model_bytes=round(problem.dimension * problem.dtype.itemsize * scale),
            optimum=problem.optimum,
        )

    def _problem(self, fabric: Fabric, device: Device) -> Problem:
        trial = self.trial
        if self.shared is not None:
            problem = self.shared.problem
        else:
            with first_rank.shared_with(fabric.rank, fabric.gather):
                problem = problems.make(trial.problem, trial.seed, device=device)
        prepare_for_target(problem, trial.measure)
        return problem

    def _check_plugins(self, problem: Problem, fabric: Fabric) -> None:
        """Check that plug-ins agree between the ranks, and can pause; collective."""
        if self.trial.sources and self.shared is None:
            from dsgd_bench.trial import consistency  # other trials do not need it

            consistency.check_ranks_agree(self.trial, problem, fabric)
        if self.trial.pauses and fabric.rank == 0 and self.shared is None:
            from dsgd_bench.trial.pauses import check_pausable

            check_pausable(self.trial)

    def _resume_obstacle(
        self, fabric: Fabric, saved: Checkpoint | None
    ) -> _StateLoss | None:
        """Return the reason to restart instead of resuming, if any; collective.

        Built-in algorithms are covered by the contract ``resumes``.
        """
        trial, obstacle = self.trial, None
        if saved is None or saved.trained:
            return None
        if trial.optimizer.uses_torch and fabric.agree(INCOMPLETE in saved.arrays, any):
            obstacle = _StateLoss(
                f"optimizer {trial.optimizer.kind}",
                "keep only tensors, numbers, strings, lists and dicts in its state",
            )
        elif loader.is_pinned(trial.algorithm.kind):
            from dsgd_bench.trial import resume_probe  # lazy: it imports the simulator

            if fabric.agree(fabric.rank == 0 and resume_probe.loses_state(trial), any):
                subject = f"algorithm {trial.algorithm.kind}"
                obstacle = _StateLoss(subject, resume_probe.REMEDY)
        if obstacle and fabric.rank == 0:
            printing.print_stderr(
                f"warning: {obstacle.subject} loses state when stopped, so the "
                f"trial restarts from step 0: {obstacle.remedy}"
            )
        return obstacle

    def _open_shard(
        self,
        fabric: Fabric,
        metadata: trace.TrialMetadata,
        checkpoint: Checkpoint | None,
    ) -> trace.ShardWriter | trace.MemoryShardWriter:
        if self.shared is not None:
            shared = self.shared
            return trace.MemoryShardWriter(shared.shards, shared.rows, fabric, metadata)
        if fabric.kind == "mpi" and not self.trial.trains:
            return GatheredShardWriter(cast("MpiFabric", fabric), metadata)
        return trace.ShardWriter(self.folder, fabric, metadata, checkpoint)

    def _time_final_all_reduce(self, problem: Problem, fabric: Fabric) -> float:
        """Return the seconds of an all-reduce, or NaN if none is needed; collective."""
        self._free_unused_models(problem)
        if not final_all_reduce.is_needed(self.trial):
            return math.nan
        fabric.reclaim()
        slowed = self._phase(problem).with_slow_links(fabric)
        return final_all_reduce.measure(slowed, problem.initial())

    def _score(self, problem: Problem, fabric: Fabric, model: Array) -> Evaluation:
        """Evaluate a host vector that all ranks hold, with all of them; collective."""
        trial, sample = self.trial, self.trial.measure.sample
        if self.shared is not None:
            return fabric.agree(
                None, lambda _: sharing.evaluate(problem, model, sample, sharing.ALONE)
            )
        x, stop = problem.initial(), None if fabric.rank else self.stop
        arrays.copy(model, x)
        if self.group_gradient is not None:
            return self.group_gradient.evaluate(trial, problem, x, stop)
        team = RankTeam(fabric.rank, fabric.size, fabric.gather, stop)
        return sharing.evaluate(problem, x, sample, team)

    def _evaluate(
        self, run: _OpenRun, result: TimedPhaseResult, seconds: float, *, is_saved: bool
    ) -> Evaluations:
        """Evaluate the snapshots, given the seconds of an all-reduce; collective.

        If the training `is_saved`, so are the results, as they are computed.
        """
        trial, problem, fabric = self.trial, run.problem, run.fabric
        settings = EvaluationSettings.for_trial(trial, seconds)
        workers = fabric.size - settings.servers
        samples = total_samples(trial, workers, problem.samples)
        if samples is None:  # a time budget: the steps must be counted
            steps = fabric.agree(
                result.final.steps, lambda counts: sum(counts[:workers])
            )
            samples = float(steps * trial.step_batch)
        may_stop = run.checkpoints is not None and not trial.failures.reforms
        stop = None if fabric.rank else self.stop
        settings = msgspec.structs.replace(
            settings,
            limits=choose_limits(trial.measure, problem, samples),
            progress=self.on_evaluation_progress,
            saver=run.models,
            log=EvaluationLog(self.folder, fabric.rank) if is_saved else None,
            check_stop=StopCheck(fabric.gather, stop) if may_stop else None,
            segments=result.segments,
        )
        snapshots, final = result.snapshots, result.final
        return evaluate(problem, fabric, snapshots, final, settings)

    def _last_checkpoint(self, fabric: Fabric) -> Checkpoint | None:
        """Read this rank's part of the latest checkpoint that rank 0 finds."""
        looks = self.resumes and fabric.rank == 0
        path = fabric.gather(trace.checkpoint.find(self.folder) if looks else None)[0]
        if path is None:
            return None
        saved = trace.checkpoint.read(path, fabric.rank, trial=trial_id(self.trial))
        upgrade_optimizer_arrays(saved.arrays, self.trial, fabric)
        return saved

    def _phase(self, problem: Problem) -> TimedPhase:
        return TimedPhase(
            self.trial,
            problem,
            self.stop,
            self.shared,
            self.group_gradient,
            length=self.length,
        )

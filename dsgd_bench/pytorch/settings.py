"""Selection of a training loop's algorithm, from keyword arguments or a study file."""

import os
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Literal

from msgspec import structs

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.algorithms.base import Algorithm, Steps, from_plugin
from dsgd_bench.algorithms.support import LoopLayout, runs_in_lockstep, why_unsupported
from dsgd_bench.config.pinning import resolve_name
from dsgd_bench.config.rate_scaling import scale_optimizer
from dsgd_bench.config.study import read_study
from dsgd_bench.errors import ConfigError
from dsgd_bench.spec import communication, schema
from dsgd_bench.spec.machine import GpuSpec
from dsgd_bench.spec.ranges import PositiveSeconds
from dsgd_bench.spec.source import PluginSource
from dsgd_bench.spec.trial import AlgorithmSpec, OptimizerSpec, Trial

AlgorithmArgument = str | Algorithm | Callable[..., Steps]
"""An algorithm's name, a reference to a plug-in, or the plug-in itself."""

StudyPath = str | os.PathLike[str]

BufferRule = Literal["average", "rank0", "local"]
Transport = Literal["auto", "shared", "mpi", "staged", "gpu-aware", "ipc"]
Collectives = Literal["auto", "nccl", "mpi"]

TRANSPORTS = {"cpu": ("shared", "mpi"), "cuda": ("staged", "gpu-aware", "ipc")}

OPTION_TYPES: dict[str, Any] = {
    "buffers": BufferRule,
    "overlap_backward": bool,
    "offload_outer_state": bool,
    "transport": Transport,
    "collectives": Collectives,
    "timeout": PositiveSeconds,
}

DEFAULT_ALGORITHM = "allreduce"


@dataclass(frozen=True)
class LoopSettings:
    """The validated settings of a training loop.

    Attributes
    ----------
    spec : AlgorithmSpec
        The algorithm's name and all its settings.
    sources : mapping
        Source code of the plug-ins that `spec` names.
    tuned : OptimizerSpec or None
        The optimizer of the study file, if there is one.
    max_grad_norm : float
        Norm to which the optimizer's gradient is clipped; 0 disables clipping.
    steps_per_epoch : int
        Steps of one worker in an epoch; 0 if unknown.
    trace : Path or None
        The results folder in which the run is recorded.
    ranks_per_worker : int
        Number of consecutive ranks that form one worker.
    is_sharded : bool
        Whether FSDP shards the model over these ranks.
    buffers : str or None
        How the ranks' buffers are combined; None if the user has not chosen.
    overlap_backward : bool or None
        Whether the gradient is averaged during the backward pass; None for automatic.
    offload_outer_state : bool
        Whether the state of an outer optimizer is in host memory.
    transport : str
        How vectors travel, as `Machine.transport` or `GpuSpec.transport`.
    gpu : GpuSpec
        The library for collectives on a GPU, and its time limit.
    progress : str
        ``"thread"`` if RMA is known to need a progress thread, which shortens its test.
    in_framework : bool
        Whether Trainer, Lightning or Accelerate runs the loop.
    """

    spec: AlgorithmSpec
    sources: Mapping[str, PluginSource] = field(default_factory=dict)
    tuned: OptimizerSpec | None = None
    max_grad_norm: float = 0.0
    steps_per_epoch: int = 0
    trace: Path | None = None
    ranks_per_worker: int = 1
    is_sharded: bool = False
    buffers: BufferRule | None = None
    overlap_backward: bool | None = None
    offload_outer_state: bool = False
    transport: Transport = "auto"
    gpu: GpuSpec = field(default_factory=GpuSpec)
    progress: str = "auto"
    in_framework: bool = False

    @property
    def algorithm(self) -> Algorithm:
        """The algorithm's registry entry."""
        return ALGORITHMS[self.spec.kind]

    @property
    def in_lockstep(self) -> bool:
        """Whether all workers take the same number of steps."""
        return runs_in_lockstep(self.algorithm, in_framework=self.in_framework)

    def layout(self, workers: int) -> LoopLayout:
        """Return the layout of `workers` participants, including a server."""
        return LoopLayout(
            workers=workers,
            ranks_per_worker=self.ranks_per_worker,
            is_sharded=self.is_sharded,
            in_framework=self.in_framework,
            knows_epochs=self.steps_per_epoch > 0,
            clips=self.max_grad_norm > 0,
            overlap_backward=bool(self.overlap_backward),
            offload_outer_state=self.offload_outer_state,
        )

    def check(self, workers: int) -> None:
        """Raise `ConfigError` unless these settings work in a training loop."""
        layout = self.layout(workers)
        if refusal := why_unsupported(self.algorithm, self.spec.settings, layout):
            raise ConfigError(str(refusal))

    def device_error(self, device: str) -> str:
        """Return why the settings do not suit a model on `device`; empty if they do."""
        choices = ("auto", *TRANSPORTS.get(device, ()))
        if self.transport not in choices:
            return (
                f"transport is '{self.transport}', but the model is on {device}: use "
                f"one of {', '.join(choices)}"
            )
        if self.gpu.collectives == "nccl" and device != "cuda":
            return (
                f"collectives is 'nccl', but the model is on {device}: move it to a "
                "GPU, or use 'auto'"
            )
        return ""


def read_settings(
    algorithm: AlgorithmArgument | None,
    study: StudyPath | None,
    settings: Mapping[str, Any],
    ranks: int,
    ranks_per_worker: int = 1,
) -> LoopSettings:
    """Validate an algorithm and its `settings`, which override those of `study`.

    Raises
    ------
    ConfigError
        With the message that a study file with these settings would cause.
    """
    table, tuned = {"kind": _name_of(algorithm or DEFAULT_ALGORITHM)}, None
    if study is not None:
        source = _trial_in(
            study, table["kind"] if algorithm else None, ranks, ranks_per_worker
        )
        table = {"kind": source.algorithm.kind, **source.algorithm.settings}
        tuned = source.optimizer
    for key in {"kind", "optimizer", "when", "search"} & settings.keys():
        raise ConfigError(f"DistributedOptimizer has no argument {key}: remove it")
    tables = {
        "study": {
            "ranks": ranks,
            "ranks_per_worker": ranks_per_worker,
            "budget": {"steps": 1},
        },
        "problem": {"kind": "quadratic"},
        "algorithm": {**table, **settings},
    }
    trial, *others = read_study(tables, name="DistributedOptimizer").trials
    if others:
        raise ConfigError(
            "DistributedOptimizer cannot sweep a setting: pass one value, not a list"
        )
    return LoopSettings(
        trial.algorithm, trial.sources, tuned, ranks_per_worker=ranks_per_worker
    )


def read_with_options(
    algorithm: AlgorithmArgument | None,
    study: StudyPath | None,
    settings: Mapping[str, Any],
    sizes: tuple[int, int],
    options: Mapping[str, object],
) -> LoopSettings:
    """Call `read_settings` with the two numbers of ranks in `sizes`; add `options`.

    An option that is None has its default. One that has the name of a plug-in's setting
    goes to the plug-in.
    """
    chosen = read_settings(algorithm, study, settings, *sizes)
    given = {key: value for key, value in options.items() if value is not None}
    if own := {key: given.pop(key) for key in given.keys() & chosen.algorithm.settings}:
        chosen = read_settings(algorithm, study, {**settings, **own}, *sizes)
    if communication.KEY in given:
        chosen = _with_wire_dtype(chosen, given.pop(communication.KEY))
    read = {k: schema.read_value(v, OPTION_TYPES[k], k) for k, v in given.items()}
    gpu = GpuSpec(
        collectives=read.pop("collectives", "auto"),
        nccl_timeout=read.pop("timeout", None),
    )
    return replace(chosen, gpu=gpu, **read)


def _with_wire_dtype(chosen: LoopSettings, dtype: object) -> LoopSettings:
    """Return the settings with a ``communication_dtype``, a name or a PyTorch dtype."""
    key, name = communication.KEY, str(dtype).removeprefix("torch.")
    settings = dict(chosen.spec.settings)
    settings[key] = schema.read_value(name, communication.CommunicationDtype, key)
    if not communication.sixteen_bit_dtype(settings):
        del settings[key]
    return replace(chosen, spec=structs.replace(chosen.spec, settings=settings))


def optimizer_settings(
    study: StudyPath, algorithm: str | None = None, *, ranks: int | None = None
) -> dict[str, Any]:
    """Return a study's optimizer settings as arguments of a PyTorch optimizer.

    Parameters
    ----------
    study : path
        A study file, usually written by ``dsgd-bench tune``.
    algorithm : str, optional
        The algorithm whose settings to return; needed if the study has several.
    ranks : int, optional
        Number of ranks; needed if the study was tuned for several.

    Returns
    -------
    dict
        Keyword arguments for the `torch.optim` class that the study uses, such as
        ``{"lr": 0.3, "momentum": 0.9, ...}``. Schedule and clipping are not included.

    Raises
    ------
    ConfigError
        If the study is invalid, or does not have exactly one such configuration.
    """
    trial = _trial_in(study, algorithm, ranks)
    facts = ALGORITHMS[trial.algorithm.kind]
    workers = trial.ranks - facts.servers(trial.algorithm.settings, trial.ranks)
    spec = scale_optimizer(trial, workers, facts)
    lr = spec.lr
    if spec.uses_torch:
        return {"lr": lr, **spec.options}
    arguments: dict[str, Any] = {"lr": lr, "weight_decay": spec.weight_decay}
    if spec.kind == "sgd":
        return arguments | {"momentum": spec.momentum, "nesterov": spec.nesterov}
    return arguments | {"betas": (spec.beta1, spec.beta2), "eps": spec.epsilon}


def _name_of(algorithm: AlgorithmArgument) -> str:
    """Return an algorithm's name; a plug-in given as an object is registered."""
    if isinstance(algorithm, str):
        return algorithm
    name = getattr(algorithm, "name", None) or getattr(algorithm, "__name__", None)
    if not isinstance(name, str) or not (
        isinstance(algorithm, Algorithm) or callable(algorithm)
    ):
        raise ConfigError(
            f'algorithm is {algorithm!r:.60}: pass a name such as "sgp", or a plug-in'
        )
    if name in ALGORITHMS and ALGORITHMS[name] is algorithm:
        return name
    name = f"own-{name}"
    ALGORITHMS[name] = from_plugin(name, algorithm)
    return name


def _trial_in(
    study: StudyPath, algorithm: str | None, ranks: int | None, group: int | None = None
) -> Trial:
    """Return an algorithm's one configuration, preferably for `ranks` and `group`."""
    trials: Sequence[Trial] = read_study(
        study, node_sizes=[group] if group else []
    ).trials
    kinds = sorted({trial.algorithm.kind for trial in trials})
    kind = resolve_name(ALGORITHMS, algorithm) if algorithm else kinds[0]
    if kind not in kinds or (algorithm is None and len(kinds) > 1):
        raise ConfigError(
            f"{study} has the algorithms {', '.join(kinds)}: pass one of them as "
            "`algorithm`"
        )
    trials = [trial for trial in trials if trial.algorithm.kind == kind]
    trials = [trial for trial in trials if trial.mpi_ranks == ranks] or trials
    trials = [trial for trial in trials if trial.ranks_per_worker == group] or trials
    distinct = {repr((trial.algorithm, trial.optimizer)) for trial in trials}
    if len(distinct) > 1:
        raise ConfigError(
            f"{study} has {len(distinct)} different configurations of {kind}: keep one "
            "in the file, or pass its settings as keyword arguments instead of the file"
        )
    return trials[0]

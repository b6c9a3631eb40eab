"""The algorithms, settings and layouts that a training loop supports.

`why_unsupported` decides this from an algorithm's `Facts`, without PyTorch, for
`DistributedOptimizer`, the framework adapters and ``recommend``. Each rule yields a
`Refusal` with the smallest change that satisfies it. `why_not_elastic` decides the same
for ``keep_across_restarts``.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from itertools import chain
from typing import Any, Self

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.algorithms.base import Algorithm
from dsgd_bench.exchanges.codecs import codec_settings
from dsgd_bench.spec import communication
from dsgd_bench.spec.ranges import ServerCount

ELEMENTWISE_CODECS = ("none", "bfloat16", "fp16")
"""Codecs whose result does not depend on how a vector is cut into parts."""

BLOCKWISE_CODECS = (*ELEMENTWISE_CODECS, "int4")
"""Codecs that encode short blocks separately, and so are as accurate on a shard."""


@dataclass(frozen=True, kw_only=True)
class LoopLayout:
    """The ranks of a training loop, and its options that constrain the algorithm.

    Attributes
    ----------
    workers : int
        Number of participants of the algorithm, including a server.
    ranks_per_worker : int
        Number of ranks in each.
    is_sharded : bool
        Whether FSDP shards the model over these ranks.
    in_framework : bool
        Whether Trainer, Lightning or Accelerate runs the loop.
    knows_epochs : bool
        Whether the loop has ``steps_per_epoch`` or a sampler.
    clips, overlap_backward, offload_outer_state : bool
        Whether ``max_grad_norm`` and the two options of these names are set.
    """

    workers: int = 2
    ranks_per_worker: int = 1
    is_sharded: bool = False
    in_framework: bool = False
    knows_epochs: bool = True
    clips: bool = False
    overlap_backward: bool = False
    offload_outer_state: bool = False


@dataclass(frozen=True)
class Combination:
    """An algorithm with all its settings, in a layout."""

    algorithm: Algorithm
    settings: Mapping[str, Any]
    layout: LoopLayout

    @classmethod
    def of(
        cls, algorithm: Algorithm, settings: Mapping[str, Any], layout: LoopLayout
    ) -> Self:
        """Return the combination in which omitted settings have their defaults."""
        defaults = {key: default for key, (_, default) in algorithm.settings.items()}
        return cls(algorithm, {**defaults, **settings}, layout)

    @property
    def codec(self) -> str:
        """The codec of a built-in algorithm; "none" if it has no such setting."""
        has_codec = "codec" in self.settings and not self.algorithm.is_plugin
        return codec_settings(self.settings)[0] if has_codec else "none"

    @property
    def servers(self) -> int:
        """The number of participants that are servers."""
        return self.algorithm.servers(self.settings, self.layout.workers)

    @property
    def runs_on_shards(self) -> bool:
        """Whether the algorithm would run on each shard of the model separately."""
        return self.layout.is_sharded and self.layout.workers > 1


@dataclass(frozen=True)
class Refusal:
    """The `reason` against a combination, and the `remedy` that leads to `nearest`."""

    reason: str
    remedy: str
    nearest: Combination

    def __str__(self) -> str:
        return f"{self.reason}: {self.remedy}"


def why_unsupported(
    algorithm: Algorithm, settings: Mapping[str, Any], layout: LoopLayout
) -> Refusal | None:
    """Return why a training loop cannot run an algorithm, or None if it can.

    The refusal gives the first reason, and all the changes that lead to the nearest
    combination that can run. Omitted `settings` have their defaults.
    """
    case = Combination.of(algorithm, settings, layout)
    refusals: list[Refusal] = []
    while refusal := next(chain.from_iterable(rule(case) for rule in _RULES), None):
        refusals.append(refusal)
        case = refusal.nearest
    if not refusals:
        return None
    return Refusal(refusals[0].reason, ", and ".join(x.remedy for x in refusals), case)


def is_supported(algorithm: Algorithm, layout: LoopLayout | None = None) -> bool:
    """Return whether any settings let an algorithm run, by default in a plain loop."""
    return not _why_unsuitable(Combination.of(algorithm, {}, layout or LoopLayout()))


def runs_in_lockstep(algorithm: Algorithm, *, in_framework: bool) -> bool:
    """Return whether all workers of a loop must take the same number of steps.

    A worker of OSGP that waits in a framework's collective cannot relay messages. No
    worker needs it to if all make that call after the same step.
    """
    follows_schedule = "push-sum" in algorithm.traits and not algorithm.is_plugin
    return algorithm.end_together or (in_framework and follows_schedule)


def why_not_elastic(
    algorithm: Algorithm, settings: Mapping[str, Any], layout: LoopLayout
) -> str:
    """Return the part of a loop that cannot keep its state in memory; empty if none."""
    case = Combination.of(algorithm, settings, layout)
    if algorithm.is_plugin or not algorithm.rescuable:
        built_in = (ALGORITHMS[name] for name in ALGORITHMS)
        names = [x.name for x in built_in if x.rescuable and not x.is_plugin]
        return f"{algorithm.name}, but only {', '.join(names)}"
    if layout.is_sharded or layout.ranks_per_worker > 1:
        return "FSDP or workers of several ranks"
    if case.settings.get("tau") and case.codec != "none":
        return f"{algorithm.name} with both tau and a codec"
    return ""


def bucketed_form(algorithm: Algorithm) -> Algorithm | None:
    """Return the built-in algorithm that takes the same steps in buckets, if any."""
    if "identical" not in algorithm.traits or algorithm.is_plugin:
        return None
    if "buckets" in algorithm.settings:
        return algorithm
    for form in (ALGORITHMS[name] for name in ALGORITHMS):
        if form.overlapped_form_of == algorithm.name and "buckets" in form.settings:
            return form
    return None


def has_buckets(settings: Mapping[str, Any]) -> bool:
    """Return whether an algorithm's settings determine its buckets."""
    return bool(settings.get("buckets")) or "bucket_bytes" in settings


def _change_setting(case: Combination, reason: str, key: str, value: object) -> Refusal:
    nearest = replace(case, settings={**case.settings, key: value})
    return Refusal(reason, f"set {key}={value!r}", nearest)


def _change_layout(case: Combination, reason: str, remedy: str, **new: Any) -> Refusal:
    return Refusal(reason, remedy, replace(case, layout=replace(case.layout, **new)))


def _why_unsuitable(case: Combination) -> str:
    """Return why no setting lets the algorithm run in the layout; empty if one does."""
    algorithm, layout = case.algorithm, case.layout
    if algorithm.balances:
        return "chooses each rank's samples, which is the job of a loop's sampler"
    if "restarts" in algorithm.traits:
        return "abandons gradients, which a training loop cannot do"
    if case.runs_on_shards and not algorithm.elementwise:
        return "cannot run on each shard of a sharded model separately"
    if layout.in_framework and case.servers:
        return "needs a parameter server, but a framework trains on every rank"
    in_lockstep = runs_in_lockstep(algorithm, in_framework=layout.in_framework)
    must_relay = algorithm.relays and layout.workers > 1 and not in_lockstep
    if layout.in_framework and must_relay:
        return (
            "needs further steps from a rank that waits, but a framework's collectives "
            "would block them"
        )
    return ""


def _features(algorithm: Algorithm) -> set[object]:
    """Return the facts by which two algorithms count as similar."""
    facts = "waits_for", "traffic", "end_together", "elastic", "local_steps"
    named = {(name, getattr(algorithm, name)) for name in facts}
    return {*algorithm.traits, *algorithm.settings, *named}


def _nearest_algorithm(case: Combination) -> Algorithm:
    """Return the most similar built-in algorithm that takes the same optimizers."""
    wanted, optimizers = _features(case.algorithm), ("any", case.algorithm.optimizers)
    candidates = [
        each
        for each in (ALGORITHMS[name] for name in ALGORITHMS)
        if not (each.control or each.is_plugin)
        and each.optimizers in optimizers
        and is_supported(each, case.layout)
    ]
    if case.algorithm.wire_dtype(case.settings):
        candidates = [each for each in candidates if each.sixteen_bit]
        family = case.algorithm.traits & {"center", "push-sum"}
        candidates = [x for x in candidates if family <= x.traits] or candidates
    return min(candidates, key=lambda each: len(wanted ^ _features(each)))


def _check_algorithm(case: Combination) -> Iterator[Refusal]:
    algorithm = case.algorithm
    if algorithm.is_plugin and case.runs_on_shards and not algorithm.elementwise:
        yield Refusal(
            f"the plug-in {algorithm.name} would see only one shard of the model",
            "if it treats all elements alike and independently, declare "
            "Facts(elementwise=True)",
            replace(case, algorithm=replace(algorithm, elementwise=True)),
        )
    if reason := _why_unsuitable(case):
        other = _nearest_algorithm(case)
        balancer = "balance=True" if case.layout.in_framework else "a BalancedSampler"
        sampler = f" with {balancer}" if algorithm.balances else ""
        yield Refusal(
            f"algorithm {algorithm.name} {reason}",
            f"use {other.name}{sampler}",
            Combination.of(other, {}, case.layout),
        )


def _check_settings(case: Combination) -> Iterator[Refusal]:
    algorithm = case.algorithm
    if case.servers > 1:
        key = next(k for k, (x, _) in algorithm.settings.items() if x == ServerCount)
        reason = "a PyTorch optimizer cannot update a model on several servers"
        yield _change_setting(case, reason, key, 1)
    if algorithm.updates_in_chunks(case.settings):
        reason = "a PyTorch optimizer cannot update a model in chunks"
        yield _change_setting(case, reason, "chunks", 1)
    for key in algorithm.epoch_settings:
        if case.settings[key] and not case.layout.knows_epochs:
            reason = f"the setting {key} of algorithm {algorithm.name} counts epochs"
            remedy = "pass steps_per_epoch=len(loader)"
            yield _change_layout(case, reason, remedy, knows_epochs=True)
    if case.layout.offload_outer_state and not algorithm.outer_vectors:
        reason = f"algorithm {algorithm.name} has no outer state that can be offloaded"
        remedy = "remove offload_outer_state"
        yield _change_layout(case, reason, remedy, offload_outer_state=False)


def _check_shards(case: Combination) -> Iterator[Refusal]:
    if not case.runs_on_shards or case.algorithm.is_plugin:
        return
    if case.codec not in BLOCKWISE_CODECS:
        reason = f"the codec {case.codec} acts on the whole model, which is sharded"
        yield _change_setting(case, reason, "codec", "bfloat16")


def _check_wire(case: Combination) -> Iterator[Refusal]:
    algorithm, key = case.algorithm, communication.KEY
    dtype = algorithm.wire_dtype(case.settings)
    if not (dtype and (reason := algorithm.why_not_sixteen_bit(case.settings))):
        return
    if algorithm.is_plugin or "codec" in case.settings:
        settings = {name: x for name, x in case.settings.items() if name != key}
        yield Refusal(reason, f"remove {key}", replace(case, settings=settings))
        return
    other = _nearest_algorithm(case)
    nearest = Combination.of(other, {key: dtype}, case.layout)
    yield Refusal(reason, f"use {other.name}, or remove {key}", nearest)


def _check_clipping(case: Combination) -> Iterator[Refusal]:
    if not case.layout.clips:
        return
    algorithm, name = case.algorithm, case.algorithm.name
    remedy = "replace max_grad_norm with torch.nn.utils.clip_grad_norm_ before step()"
    if algorithm.optimizers != "any":
        reason = f"{name} has its own update rule and cannot use max_grad_norm"
        yield _change_layout(case, reason, remedy, clips=False)
    is_served = "center" in algorithm.traits and not algorithm.local_steps
    is_indirect = is_served or algorithm.free_running or algorithm.is_plugin
    if case.runs_on_shards and is_indirect and not algorithm.end_together:
        reason = (
            f"max_grad_norm needs all shards of a gradient at once, but {name} applies "
            "them asynchronously"
        )
        yield _change_layout(case, reason, remedy, clips=False)


def _check_overlap(case: Combination) -> Iterator[Refusal]:
    layout, start = case.layout, "overlap_backward is True, but"
    overlaps_in_group = layout.ranks_per_worker > 1 and not layout.is_sharded
    if not layout.overlap_backward or overlaps_in_group:
        return
    if bucketed_form(case.algorithm) is None:
        name = case.algorithm.name
        reason = f"{start} {name} does not average the gradient in buckets"
        remedy = "remove overlap_backward"
        yield _change_layout(case, reason, remedy, overlap_backward=False)
    elif not (case.codec in ELEMENTWISE_CODECS or has_buckets(case.settings)):
        reason = f"{start} the codec {case.codec} gives other results in buckets"
        yield _change_setting(case, reason, "buckets", 16)


_RULES = (
    _check_algorithm,
    _check_settings,
    _check_shards,
    _check_wire,
    _check_clipping,
    _check_overlap,
)

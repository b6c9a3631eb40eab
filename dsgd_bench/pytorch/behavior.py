"""How a training loop drives an algorithm, as derived from the algorithm's facts.

An algorithm that overlaps its exchange is run on to its next gradient request at the
end of ``step()``. A pause abandons that step, so these built-in algorithms must change
no saved state between their ``yield`` and the request. Plug-ins and EASGD may be closed
only at the ``yield``. A forward pre-hook therefore begins their step, and a pause
completes it without a gradient.
"""

from dataclasses import dataclass
from typing import Self

from dsgd_bench.pytorch.settings import LoopSettings


@dataclass(frozen=True)
class Behavior:
    """The choices that depend on the algorithm.

    Attributes
    ----------
    is_plugin : bool
        Whether only the generator protocol may be relied on.
    in_lockstep : bool
        Whether all workers take the same number of steps.
    is_direct : bool
        Whether the optimizer steps the user's parameters, because the algorithm only
        replaces the gradient, or is `in_place`.
    in_place : bool
        Whether the algorithm only averages the model between steps with ``.grad``.
    begins_early : bool
        Whether the next step begins at the end of ``step()``, so that its exchange
        overlaps with the user's computation. Such a step can be abandoned.
    needs_hook : bool
        Whether a forward pre-hook begins the step instead, because it cannot be
        abandoned, or the gradient may be due at another point than the model.
    has_own_momentum : bool
        Whether the algorithm derives a momentum from the change of the model in a
        step, from which a user's write must be kept out.
    accepts_writes : bool
        Whether a worker has a model of its own on the training thread.
    has_global_model : bool
        Whether the result is a model that workers hold only once the generator closes.
    relays : bool
        Whether a worker that waits for the others must take steps without a gradient.
    can_wait_in_step : bool
        Whether a worker's step may wait for another worker's step.
    must_close_to_wait : bool
        Whether a worker must close its generator before it waits for the others.
    is_weighted : bool
        Whether a worker's model counts in the average with its push-sum weight.
    """

    is_plugin: bool
    in_lockstep: bool
    is_direct: bool
    in_place: bool
    begins_early: bool
    needs_hook: bool
    has_own_momentum: bool
    accepts_writes: bool
    has_global_model: bool
    relays: bool
    can_wait_in_step: bool
    must_close_to_wait: bool
    is_weighted: bool

    @classmethod
    def of(cls, settings: LoopSettings) -> Self:
        """Return the behavior for a loop's algorithm."""
        facts, traits = settings.algorithm, settings.algorithm.traits
        is_plugin, in_lockstep = facts.is_plugin, settings.in_lockstep
        relays = facts.relays and not in_lockstep
        has_center = "center" in traits or facts.servers(settings.spec.settings, 2) > 0
        replaces_gradient = "identical" in traits and not (has_center or is_plugin)
        is_shared = "eventually-identical" in traits or (
            has_center and not facts.local_steps
        )
        is_gated = is_plugin or facts.waits_for not in ("none", "servers")
        is_whole = settings.ranks_per_worker == 1 and not settings.is_sharded
        in_place = facts.in_place and is_whole and not is_plugin
        return cls(
            is_plugin=is_plugin,
            in_lockstep=in_lockstep,
            is_direct=in_place
            or (replaces_gradient and (is_whole or settings.is_sharded)),
            in_place=in_place,
            begins_early=bool(facts.overlapped_form_of)
            and not (is_plugin or replaces_gradient),
            needs_hook=is_plugin or facts.elastic,
            has_own_momentum="own-momentum" in traits,
            accepts_writes=not (is_shared or facts.free_running),
            has_global_model="eventually-identical" in traits and not is_plugin,
            relays=relays,
            can_wait_in_step=in_lockstep or facts.waits_for not in ("", "none"),
            must_close_to_wait=is_gated and not (in_lockstep or relays),
            is_weighted="push-sum" in traits
            and settings.spec.settings.get("weights", True),
        )

"""One step of the user's loop: the gradient goes in, and the new model comes out."""

from collections.abc import Callable

from dsgd_bench.errors import LoopError
from dsgd_bench.pytorch.behavior import Behavior
from dsgd_bench.pytorch.driver.coroutine import GradientRequest
from dsgd_bench.pytorch.driver.segment import Segment
from dsgd_bench.pytorch.driver.worker import LoopOptimizer
from dsgd_bench.pytorch.job import world
from dsgd_bench.pytorch.parameters.mirror import ParameterMirror, Writes, differing
from dsgd_bench.pytorch.parameters.model import LocalModel
from dsgd_bench.pytorch.settings import LoopSettings


class Stepper:
    """Advances a segment by the user's steps, and passes their writes on to it.

    Attributes
    ----------
    has_pending_writes : bool
        Whether the parameters differed from the mirror's source after the last call.
    """

    def __init__(
        self,
        settings: LoopSettings,
        model: LocalModel,
        mirror: ParameterMirror,
        optimizer: LoopOptimizer,
    ) -> None:
        self._settings, self._behavior = settings, Behavior.of(settings)
        self._model, self._mirror, self._optimizer = model, mirror, optimizer
        self._has_begun = self.has_pending_writes = False

    def find_writes(self, *, is_first: bool) -> Writes:
        """Return the user's writes; raise `LoopError` if they would be lost."""
        writes = self._mirror.find_writes()
        starts_center = is_first and "center" in self._settings.algorithm.traits
        if writes and (starts_center or not self._behavior.accepts_writes):
            raise LoopError(
                f"parameter {self._name(writes)} was written to inside the "
                f"DistributedOptimizer block, which {self._settings.spec.kind} would "
                "discard: load weights before the block, or use an algorithm such as "
                "adpsgd, whose workers own their models"
            )
        if self._behavior.in_place or not self._behavior.is_direct:
            self._warn_of_frozen()
        return writes

    def _warn_of_frozen(self) -> None:
        for index, parameter in enumerate(self._model.parameters):
            if not parameter.requires_grad and world.get_rank() == 0:
                world.warn_once(
                    f"parameter {self._model.names[index]} was frozen inside the "
                    f"block, but {self._settings.spec.kind} may still move it by "
                    "averaging or momentum: freeze it between two blocks instead"
                )
                return

    def _name(self, writes: Writes) -> str:
        return self._model.names[next(iter(writes.changes))]

    def begin_step(self, segment: Segment) -> None:
        """Before a forward pass, show the model at which the gradient is due."""
        writes = self._mirror.find_writes()
        segment.begin_step()
        self._show(segment, writes)
        self._has_begun = True

    def finish_step(
        self,
        segment: Segment,
        writes: Writes,
        loss: float,
        provide: Callable[[GradientRequest], None],
    ) -> None:
        """Complete a step with the module's gradient, and show the new model."""
        behavior = self._behavior
        if behavior.needs_hook and not (self._has_begun or segment.in_step):
            self._begin_late(segment, writes)
        self._optimizer.writes = None if behavior.has_own_momentum else writes
        segment.finish_step(loss, provide)
        self._optimizer.writes, self._has_begun = None, False
        if writes and not segment.in_step:
            writes.add_to(self._model.parts(segment.current))
            writes.changes.clear()
            self._model.synchronize()
        if behavior.begins_early:
            segment.begin_step()
        self._show(segment, writes)
        if not behavior.in_place:  # there the optimizer has done it
            self._model.mark_updated()

    def _show(self, segment: Segment, writes: Writes) -> None:
        self._mirror.show(segment.point, writes)
        self.has_pending_writes = bool(writes)

    def _begin_late(self, segment: Segment, writes: Writes) -> None:
        """Begin a step whose forward pass was not seen, if that made no difference."""
        model, behavior = self._model, self._behavior
        is_current = self._mirror.source is segment.current
        point = model.parts(segment.begin_step().x)
        moved = set(differing(model.values, point)) - writes.changes.keys()
        looks_ahead = behavior.has_own_momentum and not behavior.is_plugin
        if looks_ahead or (moved and is_current):
            raise LoopError(
                f"step() follows no training forward pass of the model, in which "
                f"{self._settings.spec.kind} sets the point of its gradient: call "
                "model(x), not model.forward(x), and compile the model inside the block"
            )

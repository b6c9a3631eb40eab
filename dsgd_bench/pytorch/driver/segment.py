"""One uninterrupted run of an algorithm's generator, from its set-up to its drain."""

import math
import threading
from collections.abc import Callable

from dsgd_bench import arrays
from dsgd_bench.arrays import HOST, Array, Device
from dsgd_bench.errors import AlgorithmError
from dsgd_bench.exchanges.gossip.push_sum import read_weight
from dsgd_bench.exchanges.termination import TerminationCounters
from dsgd_bench.io import input_files
from dsgd_bench.pytorch.behavior import Behavior
from dsgd_bench.pytorch.driver.coroutine import GradientRequest, SteppedAlgorithm
from dsgd_bench.pytorch.driver.worker import NEIGHBOR_DRAWS, LoopWorker
from dsgd_bench.pytorch.parameters.model import LocalModel, copy_vector
from dsgd_bench.pytorch.settings import LoopSettings
from dsgd_bench.trial.final_model import FinalModel
from dsgd_bench.trial.worker import MAX_ZERO_TIME_STEPS


class Segment:
    """Drives an algorithm step by step; the constructor runs its set-up, collectively.

    The generator waits either at its ``yield``, or in its next gradient request if an
    exchange that it starts in between is to overlap with the user's computation.

    Parameters
    ----------
    x : array of shape (dim,)
        The initial model, which holds the final one after `drain`.
    global_steps : int
        Steps that all workers together have taken before.

    Attributes
    ----------
    current : array of shape (dim,)
        The model that the algorithm yielded last.
    global_steps : int
        Steps of all workers together, as far as this rank knows.
    weight : float
        The weight of `current` in the averaged model; 1 except under push-sum.
    """

    def __init__(
        self,
        settings: LoopSettings,
        worker: LoopWorker,
        model: LocalModel,
        x: Array,
        global_steps: int,
    ) -> None:
        algorithm, fabric = settings.algorithm, worker.fabric
        self._settings, self._worker, self._model, self._x = settings, worker, model, x
        self._ledger, self.global_steps = fabric.ledger, global_steps
        self.current = x
        self._counters = None
        if not settings.in_lockstep:
            self._counters = TerminationCounters(fabric, global_steps)
        self._final = None
        if Behavior.of(settings).is_plugin:
            self._final = None if worker.serves else FinalModel(x, algorithm)
        self._update_epochs()
        arguments = input_files.apply_redirects(settings.spec.settings)
        self._algorithm = SteppedAlgorithm(algorithm.start(x, worker, arguments))
        self._accept(self._algorithm.advance(math.nan))
        self._is_weighted = Behavior.of(settings).is_weighted
        self.weight = read_weight(worker.state.arrays) if self._is_weighted else 1.0

    @property
    def in_step(self) -> bool:
        """Whether the algorithm waits for a gradient."""
        return self._algorithm.request is not None

    @property
    def point(self) -> Array:
        """The model at which the gradient is due, or else the current one."""
        request = self._algorithm.request
        return self.current if request is None else request.x

    @property
    def kept_names(self) -> set[str]:
        """Names of the arrays that the algorithm needs to resume."""
        return set(self._worker.state.arrays) - {NEIGHBOR_DRAWS}

    @property
    def portable(self) -> dict[str, Array]:
        """The live arrays that survive a change of ranks; none after `drain`."""
        state = self._worker.state
        return {k: x for k, x in state.export_portable().items() if k in state.arrays}

    def begin_step(self) -> GradientRequest:
        """Run the algorithm to its next gradient request."""
        for _ in range(MAX_ZERO_TIME_STEPS):
            if (request := self._algorithm.request) is not None:
                return request
            self._advance(math.nan, samples=0)
        raise self._error("takes steps without calling worker.gradient")

    def finish_step(
        self, loss: float, provide: Callable[[GradientRequest], None]
    ) -> None:
        """Pass the module's gradient to the algorithm, and run it to its next pause.

        `provide` writes the worker's gradient.
        """
        provide(self.begin_step())
        self._advance(loss, samples=1)
        if self._counters is None:
            self.global_steps += self._worker.workers
        else:
            self.global_steps = self._counters.count(1)
        self._update_epochs()

    def has_global_steps_advanced(self) -> bool:
        """Update `global_steps` without a step; return whether it has grown."""
        before = self.global_steps
        if self._counters is not None:
            self.global_steps = self._counters.count(0)
        return self.global_steps > before

    def finish_without_gradient(self) -> None:
        """Begin a step if necessary, and complete it without a gradient."""
        self.begin_step()
        while (request := self._algorithm.request) is not None:
            self._model.mark_without_gradient(request.out)
            self._advance(math.nan, samples=0)

    def serve(self) -> None:
        """Run a server until all workers have closed their generators."""
        self._worker.optimizer.stepping_thread = threading.get_ident()
        while self._algorithm.advance(math.nan) is not None:
            self._ledger.close_step(loss=math.nan, samples=0)
            if self._settings.trace is None:
                self._ledger.rows.clear()
            self.global_steps += 1
            self._update_epochs()

    def drain(self, device: Device = HOST) -> dict[str, Array]:
        """Close the algorithm and return copies of its state on `device`; collective.

        A step that still waits for its gradient is abandoned.
        """
        self._model.forget_vectors()
        steps, final = self._algorithm.steps, self._final
        if final is None:
            self._algorithm.close(steps.close)
        else:
            last = self._algorithm.close(lambda: final.close(steps, self.current))
            arrays.copy(last, self._x)
        self.current = self._x
        self._worker.optimizer.forget_vectors()
        if self._counters is not None:
            self._counters.close()
        kept = self._worker.state.arrays
        self._worker.state.saved = {}  # it refers to the same arrays
        # Copying a view of the fabric's memory frees nothing, so those come last.
        names = sorted(kept, key=lambda name: kept[name].base is not None)
        state = {name: copy_vector(kept.pop(name), device) for name in names}
        self._worker.fabric.reclaim()
        if self._is_weighted:
            self.weight = read_weight(state)
        return state

    def _advance(self, loss: float, samples: int) -> None:
        optimizer = self._worker.optimizer
        optimizer.stepping_thread = threading.get_ident() if samples else None
        optimizer.publish_rates(self._ledger.steps)
        event = self._algorithm.advance(loss)
        if not isinstance(event, GradientRequest):
            self._accept(event)
            if self._is_weighted and not math.isnan(self._ledger.weight):
                self.weight = self._ledger.weight
            self._ledger.close_step(loss=loss, samples=samples)

    def _accept(self, event: Array | GradientRequest | None) -> None:
        """Make a yielded model the current one."""
        if isinstance(event, GradientRequest):
            raise self._error("computes a gradient before its first yield")
        if event is None or getattr(event, "shape", None) != self._x.shape:
            raise self._error("does not yield a flat model vector")
        self.current = event

    def _update_epochs(self) -> None:
        if steps := self._settings.steps_per_epoch * self._worker.workers:
            self._worker.epochs = self.global_steps / steps

    def _error(self, fault: str) -> AlgorithmError:
        return AlgorithmError(
            f"algorithm {self._settings.spec.kind} {fault}: yield x at the start and "
            "after each step, in an infinite loop"
        )

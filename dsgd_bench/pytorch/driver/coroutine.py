"""Inversion of control: an algorithm's generator as a coroutine of the user's loop.

Each step of the generator runs in a greenlet. Its request for a gradient suspends the
greenlet, and ``optimizer.step()`` resumes it once the gradient has been written.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import copy_context
from dataclasses import dataclass
from typing import TypeVar

import greenlet
import numpy as np
import torch

from dsgd_bench.algorithms.base import Steps
from dsgd_bench.arrays import Array

T = TypeVar("T")


@dataclass(frozen=True)
class GradientRequest:
    """An algorithm's request to write the gradient at `x` into `out`.

    `ready` takes the parts of `out` that are final, from the last to the first.
    """

    x: Array
    out: Array
    ready: Callable[[slice], None] | None = None


def request_gradient(request: GradientRequest) -> float:
    """Suspend the algorithm until `request` has been answered; return the loss."""
    loss: float = greenlet.getcurrent().parent.switch(request)
    return loss


class SteppedAlgorithm:
    """Runs a generator from each `yield` or gradient request to the next.

    The generator has its own context variables and gradient mode, so that a ``with``
    block around its loop neither affects the user's code nor is affected by it.

    Attributes
    ----------
    request : GradientRequest or None
        The request in which the algorithm is suspended; None between steps.
    """

    def __init__(self, steps: Steps) -> None:
        self.steps = steps
        self.request: GradientRequest | None = None
        self._step: greenlet.greenlet | None = None
        self._is_grad_enabled = True
        self._context = copy_context()
        # As in PyTorch, divergence shows in the loss.
        self._context.run(np.seterr, all="ignore")

    def advance(self, loss: float) -> Array | GradientRequest | None:
        """Answer any pending request with `loss`, and run the algorithm on.

        Returns
        -------
        array, GradientRequest or None
            The yielded model, the next request, or None if the generator has ended.
        """
        if not self._step:
            self._step = greenlet.greenlet(lambda _: next(self.steps, None))
            self._step.gr_context = self._context
        with self._own_grad_mode():
            event: Array | GradientRequest | None = self._step.switch(loss)
        self.request = event if isinstance(event, GradientRequest) else None
        return event

    def close(self, close_steps: Callable[[], T]) -> T:
        """Abandon any pending request, and run `close_steps` to close the generator."""
        with self._own_grad_mode():
            if self._step:
                with suppress(GeneratorExit):
                    self._step.throw(GeneratorExit)
            self.request = None
            return self._context.run(close_steps)

    @contextmanager
    def _own_grad_mode(self) -> Iterator[None]:
        with torch.set_grad_enabled(self._is_grad_enabled):
            yield
            self._is_grad_enabled = torch.is_grad_enabled()

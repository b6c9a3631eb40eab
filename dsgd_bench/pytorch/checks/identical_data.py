"""Detection of ranks that train on identical data, by their first gradients.

All ranks start from one model, so only their data makes these gradients differ. Each
rank sends a sketch of them to rank 0, and no rank waits for another in a step.
"""

from typing import TYPE_CHECKING

import numpy as np
import torch
from numpy.typing import NDArray

from dsgd_bench.pytorch.job import world
from dsgd_bench.pytorch.parameters.model import LocalModel

if TYPE_CHECKING:
    from dsgd_bench.fabric.mpi.fabric import MpiFabric

SKETCH_LENGTH = 127
"""Sums in a sketch; a prime, so that it does not divide the width of a layer."""

TOLERANCE = 1e-5
"""Relative distance of equal sketches, since GPU kernels may round differently."""

MAX_STEPS = 8
"""Steps after which a rank stops looking for gradients that depend on its data."""


class Sketch:
    """Strided sums of a model's gradient, taken without waiting for the GPU."""

    def __init__(self, model: LocalModel) -> None:
        sums, norms = model.values[0].new_zeros(SKETCH_LENGTH), []
        for index, parameter in enumerate(model.parameters):
            if parameter.grad is None or not (g := model.gradient(index)).numel():
                continue
            g = g.reshape(-1).to(sums.device)
            rest = g.numel() % SKETCH_LENGTH
            sums = sums.roll(1) + g[rest:].view(-1, SKETCH_LENGTH).sum(0)
            sums[:rest] += g[:rest]
            norms += [torch.linalg.vector_norm(g, p) for p in (1, 2, torch.inf)]
        numbers = torch.cat([sums, *(norm[None] for norm in norms)])
        self._numbers = numbers.to("cpu", non_blocking=numbers.is_cuda)
        self._copied: torch.cuda.Event | None = None
        if numbers.is_cuda:
            self._copied = torch.cuda.Event()
            self._copied.record(torch.cuda.current_stream(numbers.device))

    def read(self) -> NDArray[np.float64] | None:
        """Return the sums, or None if the gradient says nothing about the data.

        That is so if it is not finite, or if all nonzero elements have one magnitude.
        """
        if self._copied is not None and not self._copied.query():
            self._copied.synchronize()
        sums, norms = np.split(np.array(self._numbers.tolist()), [SKETCH_LENGTH])
        if not (norms.size and np.isfinite(sums).all() and np.isfinite(norms).all()):
            return None
        l1, l2, largest = norms.reshape(-1, 3).T
        # Hölder's inequality is strict unless the magnitudes are equal.
        return sums if l2 @ l2 < 0.999 * l1.sum() * largest.max() else None


def find_equal_rows(sketches: NDArray[np.float64]) -> tuple[int, int] | None:
    """Return the first two ranks whose sketches are equal, and not zero."""
    norms = np.linalg.norm(sketches, axis=1)
    for rank in np.flatnonzero(norms).tolist():
        limit = TOLERANCE * norms[rank]
        similar = np.flatnonzero(abs(norms - norms[rank]) <= limit)
        for other in similar[similar > rank].tolist():
            if np.linalg.norm(sketches[other] - sketches[rank]) <= limit:
                return rank, other
    return None


class IdenticalDataCheck:
    """Warns on rank 0 of two ranks with equal gradients; construction is collective.

    Parameters
    ----------
    steps : int
        Number of gradients to compare, at which the ranks' models must still be equal.
    """

    def __init__(self, fabric: "MpiFabric", model: LocalModel, steps: int) -> None:
        self._model, self._channel = model, fabric.messages()
        self._is_root, self._is_sent = fabric.rank == 0, False
        ranks = fabric.size if self._is_root else 1
        self._sketches = np.zeros((ranks, steps, SKETCH_LENGTH))
        self._sketched = self._steps = 0
        self._unread: Sketch | None = None
        self._awaited = ranks - 1
        for rank in range(1, ranks):
            self._channel.receive(self._sketches[rank], rank)

    def note_step(self) -> None:
        """Look at the gradient of a step, and at the sketches that have arrived."""
        self._read_sketch()
        if self._sketched == self._sketches.shape[1] or self._steps == MAX_STEPS:
            self._send()
            if self._awaited:
                self._receive(blocking=False)
        else:
            self._unread = Sketch(self._model)
            self._steps += 1

    def _read_sketch(self) -> None:
        """Store the sketch of the previous step, which the GPU has finished by now."""
        if self._unread is not None and (sums := self._unread.read()) is not None:
            self._sketches[0, self._sketched] = sums
            self._sketched += 1
        self._unread = None

    def _send(self) -> None:
        """Send this rank's sketches as they are, unless it has done so."""
        if not (self._is_sent or self._is_root):
            self._channel.send(self._sketches[0], 0)
        self._is_sent = True

    def _receive(self, *, blocking: bool) -> None:
        while self._awaited and self._channel.complete_receive(blocking=blocking):
            self._awaited -= 1
        rows = self._sketches.reshape(len(self._sketches), -1)
        if not self._awaited and (pair := find_equal_rows(rows)):
            world.warn_once(
                f"ranks {pair[0]} and {pair[1]} have the same first gradients, so they "
                "seem to train on identical data: draw the batches with a distributed "
                "sampler, or seed them with get_rank(), as only torchrun sets RANK"
            )

    def close(self) -> None:
        """Compare the sketches if that is still due; collective."""
        self._read_sketch()
        self._send()
        if self._awaited:
            self._receive(blocking=True)
        self._channel.close()

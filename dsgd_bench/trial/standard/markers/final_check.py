"""The check that the final model holds every gradient with its promised weight."""

import math
from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.fabric.base import Fabric
from dsgd_bench.trial.standard.markers.layout import MarkerLayout


@dataclass(frozen=True)
class FinalMarkers:
    """What one rank's markers showed during a trial, and at its end.

    Attributes
    ----------
    layout : MarkerLayout
        The places of the markers.
    readings : array of shape (gradients, 3)
        The `MARKER_STEP_VARIABLES` of the model of each of the rank's gradients.
    check_sum : float
        Sum of the numbers that these gradients had in their check elements.
    weights : array
        The compact form of the final model, or of a server's part of it. Under
        push-sum it is the numerator.
    workers : int
        Number of ranks that are not servers.
    is_replica : bool
        Whether every worker must end with the global model.
    tolerance : float
        Largest error of a weight that rounding explains.
    """

    layout: MarkerLayout
    readings: NDArray[np.float64]
    check_sum: float
    weights: NDArray[np.float64]
    workers: int
    is_replica: bool
    tolerance: float

    def check(self, fabric: Fabric) -> dict[str, float]:
        """Return the rank's `MARKER_RANK_VARIABLES`; collective."""
        promised = fabric.agree((len(self.readings), self.check_sum), self._promise)
        errors = np.abs(self._final_weights(fabric) - promised)
        errors[np.isnan(errors)] = math.inf
        errors[self.layout.counter] = 0.0  # its large value makes it the least precise
        errors[errors <= self.tolerance] = 0.0
        own = errors[self.layout.slots_of(fabric.rank, len(self.readings))]
        return {
            "marker_model_error": self.workers * float(errors.max()),
            "marker_gradient_error": self.workers * float(own.max(initial=0.0)),
        }

    def _final_weights(self, fabric: Fabric) -> NDArray[np.float64]:
        """Return the weights of the model for which the algorithm makes its promise."""
        if self.workers < fabric.size:  # the servers' parts add up
            weights = self.weights * (fabric.size if fabric.rank >= self.workers else 0)
        elif self.is_replica:
            return self.weights
        else:
            weights = self.weights.copy()
        fabric.average(weights)
        return weights

    def _promise(self, totals: list[tuple[int, float]]) -> NDArray[np.float64]:
        """Return the correct weights, given each rank's gradients and `check_sum`."""
        weights = np.zeros_like(self.weights)
        for rank, (gradients, _) in enumerate(totals):
            weights[self.layout.slots_of(rank, gradients)] = 1.0
        check = math.fsum(check_sum for _, check_sum in totals)
        weights[:: self.layout.width] = check * self.layout.factors
        return weights / self.workers

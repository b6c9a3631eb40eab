"""One rank's results of evaluating the models of a trial."""

from dataclasses import dataclass, fields

import numpy as np

from dsgd_bench.arrays import Array


@dataclass
class Evaluations:
    """One rank's values at every evaluation point; arrays of shape (points,).

    The evaluated model is the average of the workers' models, or the servers' model
    where there are servers.

    Attributes
    ----------
    time : array
        Seconds of the point: a grid time, or the end of the run.
    copy_time, copy_steps : array
        When this rank's snapshot was taken, and the steps that it contains.
    local_loss, local_accuracy : array
        Of this rank's own model; NaN on a server, and where it was not evaluated.
    loss_of_mean, loss_error, accuracy_of_mean, norm_of_mean : array
        Of the evaluated model, on every rank; `loss_error` is the standard error of its
        loss, 0 where all training samples were evaluated.
    distance_squared : array
        ||x_i - mean||^2 of this rank's model from the evaluated one; NaN on a server.
    """

    time: Array
    copy_time: Array
    copy_steps: Array
    local_loss: Array
    local_accuracy: Array
    loss_of_mean: Array
    loss_error: Array
    accuracy_of_mean: Array
    norm_of_mean: Array
    distance_squared: Array

    @classmethod
    def empty(cls, length: int) -> "Evaluations":
        """Return arrays of NaN."""
        return cls(*(np.full(length, np.nan) for _ in fields(cls)))

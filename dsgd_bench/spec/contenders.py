"""The predictions and searches in the stored contenders of the release 0.13.0."""

from typing import Literal

from msgspec import Struct

from dsgd_bench.spec.ranges import NonNegativeFloat, PositiveFloat

Role = Literal["", "candidate", "required"]
"""A ``candidate`` trains only if it could win, and a ``required`` form always does."""


class Prediction(Struct, frozen=True, forbid_unknown_fields=True):
    """A form's speed in one condition, as its probes predict it.

    Attributes
    ----------
    throughput : float
        Samples per second of all workers.
    seconds : float or None
        Time to target, with the samples of the pilot or of the shipped searches. It is
        None if these have missed the target, or do not hold for the form.
    """

    throughput: PositiveFloat
    seconds: PositiveFloat | None = None


class RateSearch(Struct, frozen=True, forbid_unknown_fields=True):
    """The search of a contender's learning rate, which all its conditions share.

    Attributes
    ----------
    rates : tuple of float
        The rates that were tried, in ascending order.
    lr_factor : float
        The chosen rate over the pilot's.
    epochs : tuple of float or None
        Epochs to the target at that rate on each seed, with None for a miss. It is
        empty if the search has no result.
    budget : float
        The epochs that its runs were allowed.
    failure : str
        The place and the reason of a run that has failed, if there is one.
    """

    rates: tuple[PositiveFloat, ...]
    lr_factor: PositiveFloat = 1.0
    epochs: tuple[PositiveFloat | None, ...] = ()
    budget: NonNegativeFloat = 0.0
    failure: str = ""

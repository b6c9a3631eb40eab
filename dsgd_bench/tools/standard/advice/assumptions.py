"""The inputs of the advice that no trial measures."""

from typing import NamedTuple

from dsgd_bench.tools.standard.hours.targets import Target


class Assumptions(NamedTuple):
    """The training for which the advice is given.

    Attributes
    ----------
    target : Target
        The samples, the critical batch and the optimizer.
    update_scale : float
        Time of the model update in that training, relative to the measured time.
    """

    target: Target
    update_scale: float = 1.0

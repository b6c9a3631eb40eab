"""The loss and the metric of a PyTorch task over a set of samples."""

import math
from dataclasses import dataclass


@dataclass(frozen=True)
class Score:
    """Mean loss, its standard error, and the mean metric (NaN if not computed)."""

    loss: float = math.nan
    error: float = math.nan
    metric: float = math.nan

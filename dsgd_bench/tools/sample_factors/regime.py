"""The communication regime of a run, outside which its sample factor does not apply."""

import math
import statistics
from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np
from msgspec import Struct, structs
from numpy.typing import NDArray

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.algorithms.facts import evaluate_amount
from dsgd_bench.exchanges.codecs import CODECS, codec_settings, compressed_fraction
from dsgd_bench.spec import communication
from dsgd_bench.spec.trial import Trial

VARIABLES = ("samples", "bytes_out", "staleness")
"""The trace variables that `measure_regime` reads."""


class Regime(Struct, frozen=True):
    """How often and how much the workers of a run communicated.

    Attributes
    ----------
    period : int
        Steps from one exchange to the next, as configured.
    exchanges_per_gradient : float
        Exchanges that a worker really started, per gradient that it computed.
    staleness : float
        Mean staleness of a gradient, by the definition of the algorithm's family.
    compression_ratio : float
        Size of the model, divided by the size in which an exchange sends it.
    """

    period: int
    exchanges_per_gradient: float
    staleness: float
    compression_ratio: float

    @property
    def gradients_per_exchange(self) -> float:
        """The inverse of `exchanges_per_gradient`; infinite without any exchange."""
        rate = self.exchanges_per_gradient
        return 1 / rate if rate else math.inf


def measure_regime(
    trial: Trial, variables: Mapping[str, NDArray[Any]], model_bytes: int
) -> Regime:
    """Return the regime of a run from its trace's `VARIABLES` and model size."""
    algorithm, settings = ALGORITHMS[trial.algorithm.kind], trial.algorithm.settings
    setup = algorithm.setup(settings, trial.ranks)
    period = max(setup.every, round(evaluate_amount(algorithm.summed, setup)))
    is_gradient = variables["samples"] > 0
    message = model_bytes * communication.sent_fraction(settings, trial.problem.dtype)
    sent = variables["bytes_out"][is_gradient] / message
    models = float(sent.sum()) / max(sent.size, 1)
    if algorithm.free_running:
        rate = models  # a step may contain any number of exchanges
    elif algorithm.loses_messages and (most := algorithm.models(setup)[1] * period):
        rate = models / most if math.isfinite(most) else models  # some are skipped
    else:
        fragments = min(period, int(settings.get("fragments", 1)))
        rate = np.count_nonzero(sent) / max(sent.size, 1) / max(fragments, 1)
    ratio = max(1.0, rate / models) if models else 1.0
    if "codec" in settings and (codec := codec_settings(settings))[0] in CODECS:
        ratio = 1 / compressed_fraction(*codec, trial.problem.dtype)
    staleness = variables["staleness"][np.isfinite(variables["staleness"])]
    mean_staleness = float(staleness.mean()) if staleness.size else 0.0
    return Regime(period, float(rate), mean_staleness, float(ratio))


def mean_regime(regimes: Sequence[Regime]) -> Regime:
    """Return the mean regime of the runs of one configuration."""
    _, *measured = zip(*map(structs.astuple, regimes), strict=True)
    return Regime(regimes[0].period, *map(statistics.fmean, measured))

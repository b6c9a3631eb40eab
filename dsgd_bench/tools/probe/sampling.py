"""Probe options, and sampling of one operation over all message sizes."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TypeAlias

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.errors import ConfigError
from dsgd_bench.spec.machine_profile import OperationTimings
from dsgd_bench.tools.probe import fit

ELEMENT_BYTES = 4
"""Bytes per element; models are float32."""

BUDGET_SECONDS = 0.2
"""Time budget in seconds per operation and size; large sizes get fewer samples."""

MIN_SAMPLES = 5
"""Minimum number of samples to which `BUDGET_SECONDS` can reduce the count."""

CALIBRATION_CALLS = 3
"""Number of calibration calls; the fastest one determines the sample count."""

SMALL_MESSAGE_BYTES = 1024
"""Largest size in bytes whose initiation time is used to estimate the overhead."""

Sample: TypeAlias = tuple[float, float]
"""Seconds until the initiating call returns, and until the operation completes."""


@dataclass(frozen=True)
class ProbeOptions:
    """Command-line options of ``dsgd-bench probe``.

    Attributes
    ----------
    sizes : tuple of int
        Message sizes in bytes; at least two.
    iterations, warm_up : int
        Maximum number of timed samples, and number of untimed calls before them.
    percentiles : tuple of float
        Percentiles to print in addition to the median.
    full : bool
        Whether to print the minimum, the maximum and the number of samples.
    output : Path
        Destination of the profile.

    Raises
    ------
    ConfigError
        If the sizes give fewer than two distinct vector lengths, too few for a fit.
    """

    sizes: tuple[int, ...]
    iterations: int
    warm_up: int
    percentiles: tuple[float, ...]
    full: bool
    output: Path

    def __post_init__(self) -> None:
        if len(self.lengths) < 2:
            raise ConfigError(
                f"-m gives only {len(self.lengths)} distinct float32 vector size, but "
                "fitting latency and bandwidth needs at least 2: use MIN:MAX"
            )

    @property
    def lengths(self) -> tuple[int, ...]:
        """The distinct vector lengths, in elements, that correspond to `sizes`."""
        return tuple(
            dict.fromkeys(max(1, size // ELEMENT_BYTES) for size in self.sizes)
        )


@dataclass(frozen=True)
class SampleSeries:
    """Timing samples of one operation at all sizes.

    Attributes
    ----------
    sizes : tuple of int
        Message sizes in bytes.
    samples : list of array of shape (count, 2)
        One array per size, with one `Sample` per row.
    """

    sizes: tuple[int, ...]
    samples: list[NDArray[np.float64]]

    def measured(self) -> OperationTimings:
        """Return the quantiles and the fitted cost model for the profile."""
        completions = [samples[:, 1] for samples in self.samples]
        medians, p10, p90 = (
            tuple(float(np.quantile(times, fraction)) for times in completions)
            for fraction in (0.5, 0.1, 0.9)
        )
        initiations = [
            float(np.median(samples[:, 0]))
            for size, samples in zip(self.sizes, self.samples, strict=True)
            if size <= max(SMALL_MESSAGE_BYTES, self.sizes[0])
        ]
        model = fit.fit_cost_model(self.sizes, medians)
        return OperationTimings(
            self.sizes,
            medians,
            p10,
            p90,
            samples=tuple(map(len, self.samples)),
            seconds=model.seconds,
            rate=model.rate,
            overhead=float(np.median(initiations)),
            residual_median=model.residual_median,
            residual_max=model.residual_max,
        )


def sweep_lengths(
    lengths: Sequence[int], time: Callable[[int], NDArray[np.float64]]
) -> SampleSeries:
    """Return the series obtained by calling `time` for each vector length."""
    return SampleSeries(
        tuple(n * ELEMENT_BYTES for n in lengths), [time(n) for n in lengths]
    )


def collect_samples(
    sample_once: Callable[[], Sample],
    options: ProbeOptions,
    common_count: Callable[[int], int] = int,
) -> NDArray[np.float64]:
    """Call `sample_once` until there are enough samples; return them, shape (count, 2).

    Parameters
    ----------
    sample_once : callable
        Runs the operation once and returns its `Sample`.
    common_count : callable, optional
        Maps this rank's sample count to the count that all participating ranks use.
    """
    fastest = min(sample_once()[1] for _ in range(CALIBRATION_CALLS))
    affordable = max(MIN_SAMPLES, round(BUDGET_SECONDS / fastest))
    count = common_count(min(options.iterations, affordable))
    # With few samples, the calibration calls are enough warm-up.
    for _ in range(options.warm_up if count > MIN_SAMPLES else 0):
        sample_once()
    return np.array([sample_once() for _ in range(count)])

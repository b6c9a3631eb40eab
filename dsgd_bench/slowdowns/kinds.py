"""Straggler models: one class per kind of slowdown, and their registry.

Each class defines its settings, its slowdown factor and its description. Validation,
bounds, predictions and tables all get these properties from the class.

To add a kind, subclass `SlowdownKind` and register it in `KINDS`. Define `factor` and
`display_name`, and also `slowest` if the factor is random. Add the name to
``SlowdownKind`` and to the docstring of ``SlowdownSpec`` in ``spec/trial.py``, and a
case to ``SLOWDOWNS`` in ``tests/algorithms/test_slowdowns.py``. Then run pytest on that
file and on ``tests/unit/slowdowns``, and ``make reference``.
"""

import sys
from abc import ABC, abstractmethod
from functools import cache
from typing import Any, ClassVar

import numpy as np
from numpy.typing import NDArray

from dsgd_bench.errors import ConfigError
from dsgd_bench.plugins import loader
from dsgd_bench.plugins.registry import Registry
from dsgd_bench.spec.schema import format_exact
from dsgd_bench.spec.trial import SlowdownSpec

MAX_TAIL_FACTOR = 1000.0
"""Cap on heavy-tailed factors, so that one rare draw cannot use up the time budget."""

MODELED_SLOWDOWNS = ("none", "constant", "transient", "heavy-tailed")
"""The kinds whose factors do not depend on the time, so that a step can be modeled."""

QUANTILES = 10_000
"""Number of quadrature points for expectations that have no closed form."""


class SlowdownKind(ABC):
    """Base class for models of how stragglers' gradient computations are slowed.

    Parameters
    ----------
    spec : SlowdownSpec
        The parameters. Only the keys in `settings` are used.
    """

    settings: ClassVar[tuple[str, ...]] = ("ranks", "factor", "mode")
    """The ``[slowdown]`` keys that this kind uses, besides ``kind`` and ``links``."""

    random: ClassVar[bool] = True
    """Whether the factor is drawn at random in each step."""

    display_name: ClassVar[str] = ""
    """The name of a built-in kind in sentences and figures, as a format string.

    Its fields are ``factor``, ``ranks`` ("one rank"), and ``on_ranks``, which is empty
    for all ranks.
    """

    def __init__(self, spec: SlowdownSpec) -> None:
        self.spec = spec

    @property
    def slows(self) -> bool:
        """Whether any gradient is slowed."""
        return self.spec.factor != 1.0

    @property
    def constant(self) -> float | None:
        """The factor if it is the same in every step, else None."""
        return None if self.slows else 1.0

    @property
    def longest(self) -> float:
        """The largest factor that a step can have."""
        return self.spec.factor

    @property
    def missing(self) -> str:
        """The name of a required key that is not set, or ``""``."""
        return ""

    @property
    def named(self) -> tuple[int, ...]:
        """The slow ranks; an empty tuple means all ranks."""
        return self.spec.ranks

    @property
    def amount(self) -> str:
        """The slowdown factor, formatted for tables."""
        return f"{format_exact(self.spec.factor)}x"

    @property
    def words(self) -> str:
        """The qualifier that follows `amount` (such as ``6x``) in tables, or ``""``."""
        return ""

    def slowest(self, ranks: int) -> float:
        """Return the expected maximum factor in one step, over `ranks` stragglers.

        For a single rank, this is its mean factor.
        """
        del ranks  # by default all ranks have the same factor
        return self.factor(0.0)

    @abstractmethod
    def factor(self, u: float) -> float:
        """Return the factor, at least 1, by which the gradient time is multiplied.

        Parameters
        ----------
        u : float
            The step's uniform random number in [0, 1).
        """

    def at(self, u: float, rank: int, seconds: float) -> float:
        """Return the factor of a gradient that `rank` starts at time `seconds`."""
        del rank, seconds  # by default the factor depends on neither
        return self.factor(u)

    def mean_factor(self, u: float, rank: int, start: float, work: float) -> float:
        """Return the factor of a whole gradient that needs `work` > 0 seconds unslowed.

        By default a gradient keeps the factor that it has at its `start`.
        """
        del work
        return self.at(u, rank, start)

    def longest_seconds(self, rank: int, work: float) -> float:
        """Return the longest duration of such a gradient, if nothing is random."""
        del rank
        return work * self.factor(0.0)


class NoSlowdown(SlowdownKind):
    """No gradient is slowed."""

    display_name = "no slowdown"
    settings = ()
    random = False
    slows = False
    longest = 1.0

    def factor(self, u: float) -> float:
        del u
        return 1.0


class Constant(SlowdownKind):
    """Every gradient of the slow ranks takes `factor` times as long."""

    display_name = "{ranks} {factor:g} times slower"
    random = False

    @property
    def constant(self) -> float:
        """The configured factor."""
        return self.spec.factor

    def factor(self, u: float) -> float:
        del u
        return self.spec.factor


class Transient(SlowdownKind):
    """A gradient is slow with `probability`, independently of all others."""

    display_name = "occasional delays{on_ranks}"
    settings = (*SlowdownKind.settings, "probability")

    @property
    def missing(self) -> str:
        """``"probability"`` if that key is 0, else ``""``."""
        return "" if self.spec.probability else "probability"

    @property
    def words(self) -> str:
        """The probability, formatted for tables."""
        return f"with probability {format_exact(self.spec.probability)}"

    def slowest(self, ranks: int) -> float:
        """Return the expected maximum, from the probability that any rank is slow."""
        any_slow = 1.0 - (1.0 - self.spec.probability) ** ranks
        return 1.0 + (self.spec.factor - 1.0) * any_slow

    def factor(self, u: float) -> float:
        """Return the factor with `probability`, else 1."""
        return self.spec.factor if u < self.spec.probability else 1.0

    def factors(self, u: NDArray[np.float64]) -> NDArray[np.float64]:
        """Return the `factor` of each element."""
        return np.where(u < self.spec.probability, self.spec.factor, 1.0)


class HeavyTailed(SlowdownKind):
    """A gradient's factor is random, with a Pareto tail of index `alpha`.

    It is ``1 + (factor - 1) (U**(-1/alpha) - 1)`` with U uniform, capped at
    `MAX_TAIL_FACTOR`.
    """

    display_name = "random delays{on_ranks}"
    settings = (*SlowdownKind.settings, "alpha")
    longest = MAX_TAIL_FACTOR

    @property
    def words(self) -> str:
        """The tail index, formatted for tables."""
        return f"with tail {format_exact(self.spec.alpha)}"

    def slowest(self, ranks: int) -> float:
        """Return the expected maximum factor, by numerical integration.

        The cap leaves no simple closed form, so this averages the factor at `QUANTILES`
        quantiles of the maximum of `ranks` uniform variables.
        """
        return _integrate_slowest(self.spec, ranks)

    def factor(self, u: float) -> float:
        """Return the factor for ``U = 1 - u``."""
        try:
            tail = (1.0 - u) ** (-1.0 / self.spec.alpha) - 1.0
        except OverflowError:
            tail = sys.float_info.max
        return min(1.0 + (self.spec.factor - 1.0) * float(tail), MAX_TAIL_FACTOR)

    def factors(self, u: NDArray[np.float64]) -> NDArray[np.float64]:
        """Return the `factor` of each element."""
        with np.errstate(over="ignore"):
            tail = np.fmin((1.0 - u) ** (-1.0 / self.spec.alpha), sys.float_info.max)
            factors: NDArray[np.float64] = 1.0 + (self.spec.factor - 1.0) * (tail - 1)
        return factors.clip(max=MAX_TAIL_FACTOR)


@cache  # a sweep's plan asks thousands of times
def _integrate_slowest(spec: SlowdownSpec, ranks: int) -> float:
    kind = HeavyTailed(spec)
    midpoints = ((i + 0.5) / QUANTILES for i in range(QUANTILES))
    return sum(kind.factor(q ** (1.0 / ranks)) for q in midpoints) / QUANTILES


def _adapt_plugin(name: str, plugin: Any) -> type[SlowdownKind]:
    """Return a plug-in slowdown as a `SlowdownKind`, wrapping a plain function."""
    if isinstance(plugin, type) and issubclass(plugin, SlowdownKind):
        return plugin
    if isinstance(plugin, type) or not callable(plugin):
        raise ConfigError(
            f"{loader.location_of(name)}: {name.partition('@')[0]} is not a slowdown: "
            "write a function of a uniform random number and the factor, or a "
            "subclass of SlowdownKind"
        )

    class FunctionSlowdown(SlowdownKind):
        def factor(self, u: float) -> float:
            return min(max(float(plugin(u, self.spec.factor)), 1.0), MAX_TAIL_FACTOR)

        longest = MAX_TAIL_FACTOR
        slows = True
        constant = None

    FunctionSlowdown.__doc__ = plugin.__doc__
    return FunctionSlowdown


KINDS = Registry[type[SlowdownKind]](
    "dsgd_bench.slowdowns",
    {
        "none": "kinds.NoSlowdown",
        "constant": "kinds.Constant",
        "transient": "kinds.Transient",
        "heavy-tailed": "kinds.HeavyTailed",
        "recorded": "recorded.RecordedSlowdown",
        "pause": "pause.PauseSchedule",
    },
    _adapt_plugin,
)
"""Registry of the values of ``slowdown.kind``."""


def kind_of(spec: SlowdownSpec) -> SlowdownKind:
    """Return the `SlowdownKind` instance for a slowdown specification.

    Raises
    ------
    KeyError
        If the kind is not in `KINDS`; `dsgd_bench.config` rejects such kinds earlier.
    """
    return KINDS[spec.kind](spec)

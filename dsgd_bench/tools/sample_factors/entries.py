"""Entries of evidence: a factor, with the method and the regime in which it holds."""

import math
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, NamedTuple

import msgspec

from dsgd_bench.algorithms.base import Algorithm
from dsgd_bench.algorithms.facts import Setup, evaluate_amount
from dsgd_bench.errors import ConfigError
from dsgd_bench.exchanges.codecs import CODECS, codec_settings, compressed_fraction
from dsgd_bench.spec import communication
from dsgd_bench.spec.ranges import ServerCount
from dsgd_bench.tools.sample_factors.efficiency_file import RowScope
from dsgd_bench.tools.sample_factors.regime import Regime

PERIOD, DENSITY, RANK = "every", "density", "r"
"""The settings whose effect a `Point` measures, so that they need not be equal."""


class Point(NamedTuple):
    """A regime and a number of workers. In every field, more is harder on training.

    In an entry, a quantity that its file does not state is NaN.
    """

    workers: float
    compression_ratio: float
    period: float
    gradients_per_exchange: float
    staleness: float

    @property
    def logs(self) -> tuple[float, ...]:
        """The coordinates in which distances are measured; all 0 for one worker."""
        *ratios, staleness = self
        return *(math.log(max(ratio, 1)) for ratio in ratios), math.log1p(staleness)


@dataclass(frozen=True)
class Entry:
    """A row of an efficiency file, in the terms of this version of its algorithm.

    Attributes
    ----------
    settings : dict
        All settings of the algorithm, with the tuned values.
    method : dict
        See `method_of`.
    """

    row: RowScope
    settings: dict[str, Any]
    method: dict[str, Any]
    point: Point


def complete_settings(
    algorithm: Algorithm, settings: Mapping[str, Any]
) -> dict[str, Any]:
    """Return settings with their defaults, and with the codec's current name."""
    defaults = {name: default for name, (_, default) in algorithm.settings.items()}
    complete = defaults | algorithm.convert_legacy_settings(settings)
    if "codec" in complete:
        complete["codec"] = codec_settings(complete)[0]
    return complete


def ranks_of(algorithm: Algorithm, settings: Mapping[str, Any], workers: int) -> int:
    """Return the number of ranks, including the servers."""
    return workers + algorithm.servers(settings, workers + 1)


def _setup(algorithm: Algorithm, settings: Mapping[str, Any], workers: int) -> Setup:
    """Return a setup with small default graphs, so that no file chooses a graph."""
    graphs = algorithm.graphs({}, ranks_of(algorithm, {}, 4))
    return Setup(settings, graphs, workers, algorithm.servers(settings, workers + 1))


def method_of(
    algorithm: Algorithm, settings: Mapping[str, Any], workers: int
) -> dict[str, Any]:
    """Return the settings that must be equal for a factor to carry over.

    These are all but the step sizes and momenta, which every run tunes anew, the number
    of servers, and the settings that a `Point` measures.
    """
    space = algorithm.search_space
    if callable(space):
        space = space(_setup(algorithm, settings, workers))
    tuned = {name for name, range_ in space.settings.items() if not range_.is_integer}
    return {
        # An automatic switch, such as PowerSGD's by_layer, is on for neural networks.
        name: True
        if type_ == bool | None and settings[name] is None
        else settings[name]
        for name, (type_, _) in algorithm.settings.items()
        if name not in {PERIOD, DENSITY, RANK, *tuned} and type_ != ServerCount
    }


def point_of(settings: Mapping[str, Any], workers: int, regime: Regime) -> Point:
    """Return the point of a run.

    A codec's ratio always refers to float32: what it loses depends on the bits that it
    sends, not on the precision in which the model is kept.
    """
    ratio = regime.compression_ratio
    if settings.get("codec") in CODECS:
        ratio = 1 / compressed_fraction(*codec_settings(settings))
    gradients = regime.gradients_per_exchange
    return Point(workers, ratio, regime.period, gradients, regime.staleness)


def make_entry(algorithm: Algorithm, row: RowScope) -> Entry:
    """Return the entry of a row. Settings that the row lacks have their defaults.

    Raises
    ------
    ConfigError
        If this version of the algorithm cannot run what the row measured. The message
        is one clause.
    """
    stated = dict(row.settings)
    if algorithm.wire_dtype(stated):  # k is assumed to hold in 16 and 32 bits alike
        del stated[communication.KEY]
    if row.period and PERIOD in algorithm.settings:
        stated = {PERIOD: row.period} | stated
    if row.rule not in (None, algorithm.rule):
        if row.rule not in algorithm.earlier_rules:
            raise ConfigError(
                f"measured with update rule {row.rule}, and this version has rule "
                f"{algorithm.rule}"
            )
        stated = {**algorithm.earlier_rules[row.rule], **stated}
    for name, value in algorithm.convert_legacy_settings(stated).items():
        if name not in algorithm.settings:
            raise ConfigError(f"the algorithm has no setting {name!r:.40}")
        try:
            msgspec.convert(value, algorithm.settings[name][0])
        except msgspec.ValidationError:
            raise ConfigError(f"{name} cannot be {value!r:.40}") from None

    settings = complete_settings(algorithm, stated)
    setup = _setup(algorithm, settings, row.workers)
    period = row.period or max(
        setup.every, round(evaluate_amount(algorithm.summed, setup))
    )
    staleness = 0.0 if algorithm.staleness == "none" else math.nan
    regime = Regime(
        period,
        1 / (row.gradients_per_exchange or period),
        staleness if row.staleness is None else row.staleness,
        row.compression_ratio or math.nan,
    )
    method = method_of(algorithm, settings, row.workers)
    return Entry(row, settings, method, point_of(settings, row.workers, regime))

"""Evidence for sample factors: the sources, and the order in which they count.

``docs/explanation/predictions.md`` lists the sources. Only a user's file can give a
factor below 1. ``allreduce-compressed`` and ``ef21`` are exact if their codec is
``none``, or the 16-bit format that the baseline already sends. A 16-bit codec of
float32 gradients is lossy, and needs a measurement. ``communication_dtype`` is assumed
not to change the factor.
"""

import math
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.algorithms.base import Algorithm
from dsgd_bench.errors import ConfigError
from dsgd_bench.io.phrases import inflect, join_first
from dsgd_bench.io.table_layout import quote
from dsgd_bench.report.warnings.short_runs import MIN_PERIODS, MIN_STEPS
from dsgd_bench.tools.sample_factors import published
from dsgd_bench.tools.sample_factors.efficiency_file import (
    RowScope,
    read_efficiency_file,
)
from dsgd_bench.tools.sample_factors.entries import (
    DENSITY,
    PERIOD,
    RANK,
    Entry,
    Point,
    complete_settings,
    make_entry,
    point_of,
    ranks_of,
)
from dsgd_bench.tools.sample_factors.factor import Factor, Source, Unknown
from dsgd_bench.tools.sample_factors.interpolation import TOLERANCE
from dsgd_bench.tools.sample_factors.published_gossip import gossip_table, is_borrowed
from dsgd_bench.tools.sample_factors.reference import ReferenceTable
from dsgd_bench.tools.sample_factors.regime import Regime
from dsgd_bench.tools.sample_factors.table import FactorTable, built_in_name

EXACT = Factor(1.0, 1.0, 1.0, Source.EXACT, "the same updates as AllReduce-SGD")


class Evidence:
    """Everything that is known about sample factors.

    Parameters
    ----------
    files : iterable of path
        The user's efficiency files.
    precision : str
        The precision in which AllReduce-SGD exchanges gradients: fp32, bfloat16 or
        fp16. The codec of that name rounds no more than the baseline does.
    reference : Path
        The folder of the reference table.

    Raises
    ------
    ConfigError
        If a file cannot be read or is damaged.
    """

    def __init__(
        self,
        files: Iterable[str | Path] = (),
        precision: str = "fp32",
        reference: Path = published.DATA,
    ) -> None:
        paths = dict.fromkeys(map(Path, files))
        rows = [row for path in paths for row in read_efficiency_file(path)]
        self._user = FactorTable(rows, Source.USER_FILE)
        self._reference = ReferenceTable(reference)
        self._lossless = ("none", precision)

    def is_exact(self, kind: str, settings: Mapping[str, Any]) -> bool:
        """Return whether an algorithm makes the same updates as AllReduce-SGD.

        Its replicas must be identical after every step, and move by the mean gradient:
        by its traits, or because it is built in and its codec loses nothing.
        """
        algorithm = ALGORITHMS[kind]
        codec = complete_settings(algorithm, settings).get("codec")
        lossless = codec in self._lossless and algorithm.name in list(ALGORITHMS)
        return algorithm.traits >= {"synchronous", "identical"} and (
            "mean-preserving" in algorithm.traits or lossless
        )

    def factor(
        self,
        kind: str,
        settings: Mapping[str, Any],
        workers: int,
        regime: Regime,
        predicted: Factor | Unknown | None = None,
    ) -> Factor | Unknown:
        """Return the sample factor from the first source that covers a run.

        Parameters
        ----------
        kind, settings
            The algorithm. Settings that are left out have their defaults.
        workers : int
            Number of workers, without servers.
        regime : Regime
            The regime that a timing run of the real model shows.
        predicted : Factor or Unknown, optional
            The result of the benchmark's law, which replaces the shipped tables. It
            does not count if the user has measured more in a milder regime.
        """
        if self.is_exact(kind, settings):
            return EXACT
        settings = complete_settings(ALGORITHMS[kind], settings)
        point = point_of(settings, workers, regime)
        own = self._user.factor(kind, settings, point)
        if isinstance(own, Factor) or (own and own.at_least):
            return own
        if predicted:
            value = predicted.value if isinstance(predicted, Factor) else math.inf
            return own if own and own.milder > value else predicted
        fitted = _published_factor(kind, settings, point)
        if isinstance(fitted, Factor):
            return fitted
        listed = self._reference.table.factor(kind, settings, point)
        if isinstance(listed, Factor):
            return self._reference.widen(listed)
        if listed:
            listed = replace(
                listed, at_least=self._reference.lower_bound(listed.at_least)
            )
        return own or fitted or listed or Unknown("never measured")

    def settings_for(
        self,
        kind: str,
        workers: int,
        rank_one_ratio: float | None = None,
        predicted: Sequence[dict[str, Any]] = (),
    ) -> list[dict[str, Any]]:
        """Return the settings, without defaults, that have evidence for `workers`.

        The exact ones come first, then the user's.
        Whether a factor applies still depends on the regime that
        a timing run shows. The list is empty if the algorithm has no evidence.

        Parameters
        ----------
        rank_one_ratio : float, optional
            The real model's parameters, divided by the sum of the rows and columns of
            its matrices. If given, each measured rank is replaced by the rank that
            compresses the real model as much as it compressed the measured one.
        predicted : sequence of dict
            Settings that the benchmark's law covers, in place of the shipped tables'.
        """
        algorithm = ALGORITHMS[kind]
        found: list[dict[str, Any]] = [{}] if self.is_exact(kind, {}) else []
        found += _offered(self._user.entries(kind), workers, rank_one_ratio)
        found += predicted or _offered(gossip_table().entries(kind), workers, None)
        listed = [] if predicted else self._reference.table.entries(kind)
        if kind == published.ALGORITHM:
            found += published.published_settings(workers)
            listed = [entry for entry in listed if not _is_published(entry, workers)]
        found += _offered(listed, workers, rank_one_ratio)
        distinct: list[dict[str, Any]] = []
        for settings in found:
            changed = {
                name: value
                for name, value in settings.items()
                if value != algorithm.settings[name][1]
            }
            if changed not in distinct and _can_run(algorithm, changed, workers):
                distinct.append(changed)
        return distinct

    def notes(self, workers: int) -> list[str]:
        """Return sentences on the user's rows that do not apply as they are."""
        lines: dict[tuple[Path, str], list[int]] = defaultdict(list)
        for row in self._user.rows:
            for remark in self._remarks(row, workers):
                lines[row.path, remark].append(row.line)
        return [
            f"{path}, {inflect('line', len(numbers))} "
            f"{join_first(numbers, 4, last=' ')}: {remark}."
            for (path, remark), numbers in lines.items()
        ]

    def _remarks(self, row: RowScope, workers: int) -> list[str]:
        if row.status == "failed":
            return ["not used, because the measurement failed"]
        remarks = []
        if kind := built_in_name(row):
            try:
                entry = make_entry(ALGORITHMS[kind], row)
            except ConfigError as error:
                return [f"not used: {error}"]
            if self.is_exact(kind, entry.settings):
                return (
                    []
                    if row.value == 1 or row.low <= 1 <= row.high
                    else [
                        "not used: the same updates as AllReduce-SGD have the factor 1"
                    ]
                )
            remarks += _assumptions(ALGORITHMS[kind], row)
        else:
            remarks.append(
                f"{row.algorithm!r:.60} is not built in; used only for a plug-in of "
                "that name"
            )
        rivals = (each for each in self._user.rows if each.algorithm == row.algorithm)
        if any(each.global_batch != row.global_batch for each in rivals):
            remarks.append(
                "measured at different global batches, which are never combined; the "
                "nearest regime counts, and then the highest factor"
            )
        if row.workers > TOLERANCE * workers:
            remarks.append(
                f"measured with more workers than {workers}; used as an upper bound, "
                "or to interpolate"
            )
        elif workers > TOLERANCE * row.workers:
            remarks.append(
                f"measured with fewer workers than {workers}; used only together with "
                "a row for more workers"
            )
        return remarks


def _published_factor(
    kind: str, settings: Mapping[str, Any], point: Point
) -> Factor | Unknown | None:
    if kind == published.ALGORITHM:
        return published.published_factor(settings, point)
    found = gossip_table().factor(kind, settings, point)
    if isinstance(found, Factor) and is_borrowed(kind):
        return replace(found, description=f"similar methods, {found.description}")
    return found


def _assumptions(algorithm: Algorithm, row: RowScope) -> list[str]:
    remarks = []
    if row.rule in algorithm.earlier_rules and row.rule != algorithm.rule_for(
        row.settings
    ):
        same = algorithm.earlier_rules[row.rule or 0]
        settings = ", ".join(f"{name} = {value}" for name, value in same.items())
        remarks.append(
            f"measured with the older update rule {row.rule}; used for "
            + (settings or "the current one")
        )
    regime = row.gradients_per_exchange, row.staleness, row.compression_ratio
    if None in regime and row.status != "diverged":
        remarks.append(
            "the regime is not stated in full; missing settings are taken as the "
            "defaults, and a missing staleness or compression ratio as this run's"
        )
    remarks += [f"the unknown column {quote(name)} is ignored" for name in row.ignored]
    interval = max(row.period or 1, row.gradients_per_exchange or 1)
    if row.steps and row.steps < max(MIN_STEPS, MIN_PERIODS * interval / TOLERANCE):
        remarks.append(
            f"measured in only {row.steps:,} steps, so the factor may not hold for "
            "long training"
        )
    return remarks


def _is_published(entry: Entry, workers: int) -> bool:
    point = entry.point._replace(workers=workers)
    return isinstance(published.published_factor(entry.settings, point), Factor)


def _offered(
    entries: Iterable[Entry], workers: int, rank_one_ratio: float | None
) -> list[dict[str, Any]]:
    """Return the settings of the usable entries, once per method and regime.

    The tuned values are those of the entry with the nearest number of workers.
    """
    usable = [
        entry
        for entry in entries
        if math.isfinite(entry.row.high) and workers <= TOLERANCE * entry.row.workers
    ]
    offered: dict[str, dict[str, Any]] = {}
    for entry in sorted(usable, key=lambda each: each.row.workers):
        settings, ratio = dict(entry.settings), entry.point.compression_ratio
        if RANK in settings and rank_one_ratio and not math.isnan(ratio):
            settings[RANK] = max(1, math.ceil(round(rank_one_ratio / ratio, 1)))
        counts = [settings.get(name) for name in (PERIOD, DENSITY, RANK)]
        offered.setdefault(repr((entry.method, counts)), settings)
    return list(offered.values())


def _can_run(algorithm: Algorithm, settings: Mapping[str, Any], workers: int) -> bool:
    try:
        algorithm.graphs(settings, ranks_of(algorithm, settings, workers))
    except ConfigError:
        return False
    return True

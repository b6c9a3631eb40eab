"""The rule that decides where the entries of an efficiency file apply.

1. Only entries with the same method count (`entries.method_of`), and only those of
   one global batch are combined.
2. An entry within `TOLERANCE` of the run, in every quantity, applies as it is.
3. Between a milder and a harsher entry, the factor is interpolated in logs. So is the
   interval on the line between the two; off that line it covers both of theirs.
4. With only a harsher entry, its factor is a bound, not an estimate, and the interval
   reaches down to 1.
5. Without a harsher entry, the factor is unknown.

The factor of entries with the same regime is their geometric mean, and its interval
covers them all. The bound of a row with the status ``below`` is taken as its factor.
Ratios of staleness are taken of 1 + staleness. PowerSGD is looked up by its compression
ratio, because the same rank compresses a wider model more.
"""

import math
from collections.abc import Mapping, Sequence
from dataclasses import replace
from itertools import product
from typing import Any

import numpy as np

from dsgd_bench.tools.sample_factors.entries import DENSITY, RANK, Entry, Point
from dsgd_bench.tools.sample_factors.factor import Factor, Source, Unknown

TOLERANCE = 1.25
"""The factor by which each quantity may differ from an entry's."""

SAME_REGIME = 1.05
"""Entries this close to the nearest one are repetitions; the interval covers them."""

PHRASES = Point._make(
    (
        "{} workers",
        "{}-fold compression",
        "a period of {}",
        "{} gradients per exchange",
        "a staleness of {}",
    )
)

_SLACK = math.log(TOLERANCE) + 1e-9


def format_amount(value: float) -> str:
    """Return a quantity of a regime with two or three digits."""
    if math.isinf(value):
        return "unlimited"
    return f"{value:,.0f}" if value >= 10 else f"{value:.2g}"


def describe(point: Point) -> str:
    """Return the quantities in which a point differs from AllReduce-SGD."""
    shown = (
        True,
        point.compression_ratio > SAME_REGIME,
        point.period > 1,
        point.gradients_per_exchange > TOLERANCE * point.period,
        point.staleness > 0,
    )
    return ", ".join(
        str(phrase).format(format_amount(value))
        for phrase, value, show in zip(PHRASES, point, shown, strict=True)
        if show
    )


def excess(point: Point, over: Point) -> list[float]:
    """Return the log ratio of each quantity; 0 where one of the two is not stated."""
    differences = (a - b for a, b in zip(point.logs, over.logs, strict=True))
    return [0.0 if math.isnan(each) else each for each in differences]


def is_within(point: Point, limit: Point) -> bool:
    """Return whether a point is nowhere harsher than `limit`, up to the tolerance."""
    return max(excess(point, limit)) <= _SLACK


def beyond(point: Point, measured: Sequence[Point]) -> Unknown:
    """Return why a point is beyond all measured ones, by the nearest of them."""
    if math.isinf(point.gradients_per_exchange):
        return Unknown("its workers complete no exchange here")
    nearest = min(
        measured, key=lambda each: sum(max(0, e) for e in excess(point, each))
    )
    excesses = [round(each, 1) for each in excess(point, nearest)]
    axis = excesses.index(max(excesses))
    limit = str(PHRASES[axis]).format(format_amount(nearest[axis]))
    here = format_amount(point[axis]) + "-fold" * ("-fold" in limit)
    if any(each[axis] > TOLERANCE * nearest[axis] for each in measured):
        return Unknown(
            f"nearest measurement has {describe(nearest)}; here {describe(point)}"
        )
    return Unknown(f"measured up to {limit}, here {here}")


def interpolate(
    entries: Sequence[Entry], settings: Mapping[str, Any], point: Point, source: Source
) -> Factor | Unknown:
    """Return the factor at a point, from at least one entry of the same method.

    Of the global batches that give one, that with the nearest entry counts, and among
    equally near ones that with the highest factor.
    """
    batches = dict.fromkeys(entry.row.global_batch for entry in entries)
    found = []
    for batch in batches:
        same = [entry for entry in entries if entry.row.global_batch == batch]
        factor = _within_batch(same, settings, point, source)
        distance = max(_SLACK, min(_distance(each.point, point) for each in same))
        if isinstance(factor, Factor) and batch and len(batches) > 1:
            text = f"{factor.description}; global batch {batch:,}"
            factor = replace(factor, description=text)
        value = factor.value if isinstance(factor, Factor) else factor.at_least
        found.append(((not value, distance, -value), factor))
    return min(found, key=lambda pair: pair[0])[1]


def _within_batch(
    entries: Sequence[Entry], settings: Mapping[str, Any], point: Point, source: Source
) -> Factor | Unknown:
    comparable = [each for each in entries if _is_comparable(each, settings)]
    if not comparable:
        return Unknown("measured only with another rank or density")
    finished = [each for each in comparable if each.row.status != "diverged"]
    if found := _matches(finished, point):
        return _envelope(found, source)
    return _from_neighbors(comparable, point, source)


def _from_neighbors(
    comparable: Sequence[Entry], point: Point, source: Source
) -> Factor | Unknown:
    """Return the factor at a point that no entry matches."""
    bounded = [each for each in comparable if math.isfinite(each.row.high)]
    harsher = [each for each in bounded if is_within(point, each.point)]
    for entry in comparable:
        failed = entry.row.status in ("diverged", "above")
        certain = not math.isnan(entry.point.staleness)
        if failed and is_within(entry.point, point) and (certain or not harsher):
            return _without_upper_end(entry)
    if not bounded:
        return Unknown(_without_upper_end(comparable[0]).reason)
    milder = [each for each in bounded if is_within(each.point, point)]
    if not harsher:
        highest = max((each.row.value for each in milder), default=0.0)
        return replace(beyond(point, [each.point for each in bounded]), milder=highest)
    if milder:
        return _between(milder, harsher, point, source)
    # Take the nearest harsher entry. Being milder is no evidence for less than 1.
    upper = min(harsher, key=lambda entry: sum(excess(entry.point, point)))
    text = f"at most the factor measured with {describe(upper.point)}"
    value, high = max(upper.row.value, 1.0), max(upper.row.high, 1.0)
    return Factor(value, 1.0, high, source, text, is_bound=True)


def _is_comparable(entry: Entry, settings: Mapping[str, Any]) -> bool:
    """Return False if rank or density differ, and no ratio replaces them."""
    return entry.point.compression_ratio > 1 or all(
        entry.settings.get(name) == settings.get(name) for name in (DENSITY, RANK)
    )


def _distance(a: Point, b: Point) -> float:
    return max(map(abs, excess(a, b)))


def _matches(entries: Sequence[Entry], point: Point) -> list[Entry]:
    """Return the nearest entry within the tolerance, followed by its repetitions."""
    ordered = sorted(entries, key=lambda each: _distance(each.point, point))
    distances = [_distance(each.point, point) for each in ordered]
    limit = min([_SLACK, *(first + math.log(SAME_REGIME) for first in distances[:1])])
    return ordered[: sum(distance <= limit for distance in distances)]


def _envelope(matches: Sequence[Entry], source: Source) -> Factor | Unknown:
    low = min(each.row.low for each in matches)
    worst = max(matches, key=lambda each: each.row.high)
    if math.isinf(worst.row.high):
        return replace(_without_upper_end(worst), at_least=low)
    nearest = matches[0]
    text = f"measured with {describe(nearest.point)}"
    if is_bound := nearest.row.status == "below":
        text += "; an upper bound"
    if len(matches) > 1:
        text += f"; the interval covers {len(matches)} entries"
    value = math.exp(np.mean([math.log(each.row.value) for each in matches]))
    value = min(max(value, low), worst.row.high) if matches[1:] else nearest.row.value
    return Factor(value, low, worst.row.high, source, text, is_bound)


def _without_upper_end(entry: Entry) -> Unknown:
    row, regime = entry.row, describe(entry.point)
    if row.status == "diverged":
        # Without its staleness, the run may have been much harsher than any other.
        at_least = 0 if math.isnan(entry.point.staleness) else math.inf
        return Unknown(f"diverged with {regime}", at_least)
    return Unknown(f"measured only as at least {row.low:.3g}, with {regime}", row.low)


def _position(a: Entry, b: Entry, point: Point) -> tuple[float, bool]:
    """Return how far a point is from `a` to `b`, and whether it is on that line."""
    line = np.array(excess(b.point, a.point))
    offset = np.array(excess(point, a.point))
    if not (np.isfinite(line).all() and line.any()):
        return 1.0, False
    share = float(np.clip(offset @ line / (line @ line), 0, 1))
    return share, bool(np.abs(offset - share * line).max() <= _SLACK)


def _between(
    milder: Sequence[Entry], harsher: Sequence[Entry], point: Point, source: Source
) -> Factor:
    """Interpolate between the closest two entries, preferably along their line."""

    def rank(pair: tuple[Entry, Entry]) -> tuple[bool, float]:
        a, b = pair
        return not _position(a, b, point)[1], sum(excess(b.point, a.point))

    a, b = min(product(milder, harsher), key=rank)
    share, on_line = _position(a, b, point)
    value, low, high = (
        getattr(a.row, name) ** (1 - share) * getattr(b.row, name) ** share
        for name in ("value", "low", "high")
    )
    if not on_line:
        low, high = min(low, a.row.low, b.row.low), max(high, a.row.high, b.row.high)
    text = f"interpolated between ({describe(a.point)}) and ({describe(b.point)})"
    is_harsher_value = share == 1 and not on_line and value > a.row.value
    return Factor(value, low, high, source, text, is_bound=is_harsher_value)

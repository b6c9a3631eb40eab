"""Comparison of each configuration of a study with its reference and its baseline.

The *reference* of a configuration is AllReduce-SGD (the algorithm whose facts set
`reference`) with the same slowdown and otherwise equal settings. Its optimizer may
differ if there is exactly one such candidate. The *baseline* is the same algorithm
without slowdown.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.analysis import labels
from dsgd_bench.analysis.metrics import straggler
from dsgd_bench.analysis.stats.medians import Estimate
from dsgd_bench.analysis.stats.paired import Paired, Told, tell, wanted
from dsgd_bench.analysis.summary import (
    Group,
    seconds_per_epoch,
    seconds_until_target,
)

REFERENCE = next(name for name, each in ALGORITHMS.items() if each.reference)
"""Name of the reference algorithm, for use where no `Line` is available."""

IN_LABEL = ("optimizer.", "algorithm.")
"""Prefixes of the settings that are shown with the algorithm, not with the case."""


@dataclass(frozen=True)
class Line:
    """Summary of one configuration: one line of the results table.

    Attributes
    ----------
    group : Group
        The runs of the configuration.
    case : str
        Other settings that the study varies ("8 ranks, alpha 0.1"); empty if none.
    algorithm : str
        Kind and settings ("adpsgd, ring"), including optimizer settings that vary.
    is_reference : bool
        Whether other lines are compared with this one.
    reference : Group or None
        The runs of the reference algorithm.
    baseline : Group or None
        The runs of the same algorithm without slowdown.
    against_baseline : Estimate or None
        Time per epoch relative to the baseline.
    predicted, paper : float or None
        Values of `against_baseline` from the straggler model and the AD-PSGD paper.
    against_reference : Estimate or None
        Paired ratio of this line's time to the reference's; below 1 is faster. It uses
        time to target if the study has a target, and time per epoch otherwise.
    told : Told or None
        Result of the significance test against the reference, corrected for all lines
        that share the reference.
    more : int or None
        Estimated number of additional repeats needed for significance. None if the
        result is already significant, if no number would suffice, and for the control.
    below_resolution : bool
        Whether the difference from the reference is smaller than the resolution of the
        times, so that more repeats would not help.
    """

    group: Group
    case: str
    algorithm: str
    is_reference: bool
    reference: Group | None
    baseline: Group | None
    against_baseline: Estimate | None
    predicted: float | None
    paper: float | None
    against_reference: Estimate | None = None
    told: Told | None = None
    more: int | None = None
    below_resolution: bool = False

    @property
    def is_control(self) -> bool:
        """Whether this is the control, whose workers never communicate."""
        facts = self.group.first.trial.facts
        return facts is not None and facts.control

    @property
    def reference_failed(self) -> bool:
        """Whether there is a reference that never reached the target."""
        asked = self.group.first.trial.target
        return bool(self.reference and asked and not self.reference.reached)

    @property
    def more_accurate(self) -> Estimate | None:
        """Paired difference in accuracy from the reference; positive is better."""
        if self.reference is None or self.is_reference:
            return None
        return self.group.above(self.reference, lambda row: row.quality.accuracy)


def compare(groups: Sequence[Group]) -> list[Line]:
    """Return the table lines of a study, sorted by case, slowdown and algorithm."""
    factors = [group.first.trial.factors for group in groups]
    varying = labels.differing(factors)
    if "algorithm.inputs" in labels.differing(factors, but=()):
        varying.append("algorithm.inputs")  # two versions of one edge list
    lines = _judged([_line(group, groups, varying) for group in groups])
    seen = {kind: place for place, kind in enumerate(_kinds(groups))}

    def order(line: Line) -> tuple[object, ...]:
        row = line.group.first
        factor = row.trial.slow_factor
        severity = (
            factor is None,
            factor or 0.0,
            row.trial.slow_ranks,
            row.trial.slowdown,
        )
        return (
            row.trial.ranks,
            line.case,
            severity,
            seen[row.trial.algorithm],
            line.algorithm,
        )

    return sorted(lines, key=order)


def is_synchronous(kind: str) -> bool | None:
    """Return whether a step of the algorithm waits for all ranks; None if unknown."""
    algorithm = ALGORITHMS.get(kind)
    return None if algorithm is None else algorithm.synchronous


def keeps_step(kind: str) -> bool | None:
    """Return whether a straggler eventually slows all workers; None if unknown."""
    algorithm = ALGORITHMS.get(kind)
    return None if algorithm is None else algorithm.keeps_step


def is_reference(kind: str) -> bool:
    """Return whether other algorithms are compared with this one."""
    algorithm = ALGORITHMS.get(kind)
    return algorithm is not None and algorithm.reference


def _line(group: Group, groups: Sequence[Group], varying: Sequence[str]) -> Line:
    row = group.first
    optimizer = [key for key in varying if key.startswith(IN_LABEL)]
    other = [key for key in varying if not key.startswith(IN_LABEL)]
    words = (row.trial.label, labels.chosen(row.trial.factors, optimizer))
    reference = _reference(group, groups)
    baseline = _find(group, groups, ignore=("slowdown.",), factor=1.0)
    against_baseline = straggler.measured(group, baseline) if baseline else None
    return Line(
        group=group,
        case=labels.chosen(row.trial.factors, other),
        algorithm=", ".join(word for word in words if word),
        is_reference=row.trial.is_reference,
        reference=reference,
        baseline=baseline,
        against_baseline=against_baseline,
        predicted=_predicted(group),
        paper=straggler.paper_ratio(group),
    )


def _reference(group: Group, groups: Sequence[Group]) -> Group | None:
    """Return the reference with the same optimizer, or else the only other candidate.

    The fallback is for algorithms that reject the optimizer of the other algorithms
    and therefore run with a different one.
    """
    references = [each for each in groups if each.first.trial.is_reference]
    if equal := _find(group, references, ignore=("algorithm.",)):
        return equal
    ignored = ("algorithm.", "optimizer.")
    wanted = _rest(group, ignored)
    similar = [each for each in references if _rest(each, ignored) == wanted]
    return similar[0] if len(similar) == 1 else None


def _find(
    group: Group,
    groups: Sequence[Group],
    *,
    ignore: tuple[str, ...],
    factor: float | None = None,
) -> Group | None:
    """Return a group that differs only in settings with a prefix in `ignore`."""
    wanted = _rest(group, ignore)
    for other in groups:
        if factor not in (None, other.first.trial.slow_factor):
            continue
        if _rest(other, ignore) == wanted:
            return other
    return None


def _rest(group: Group, ignore: tuple[str, ...]) -> dict[str, Any]:
    return {
        k: v for k, v in group.first.trial.factors.items() if not k.startswith(ignore)
    }


def _against_reference(line: Line) -> Paired | None:
    """Compare a line with its reference, pairing the runs by repeat."""
    group, reference = line.group, line.reference
    if reference is None or line.is_reference or line.reference_failed:
        return None
    if not group.first.trial.target:
        return group.against(reference, seconds_per_epoch)
    return group.against(reference, seconds_until_target) if group.reached else None


def _judged(lines: Sequence[Line]) -> list[Line]:
    """Add significance tests; lines with the same reference form one test family."""
    found = list(lines)
    blocks: dict[int, dict[int, Paired]] = {}
    for place, line in enumerate(lines):
        if (compared := _against_reference(line)) is not None:
            blocks.setdefault(id(line.reference), {})[place] = compared
    for block in blocks.values():
        told = tell(list(block.values()))
        for (place, one), word in zip(block.items(), told, strict=True):
            awaited = word is Told.OPEN and not lines[place].is_control
            pairs = wanted(one, len(block)) if awaited else None
            found[place] = replace(
                lines[place],
                against_reference=one.ratio,
                told=word,
                more=pairs - one.ratio.count if pairs else None,
                below_resolution=one.below_resolution and not pairs and awaited,
            )
    return found


def _predicted(group: Group) -> float | None:
    row, together = group.first, group.first.trial.keeps_step
    if row.trial.slow_factor is None or together is None:
        return None
    return straggler.predicted(
        row.trial.workers,
        row.trial.slow_ranks,
        row.trial.slow_factor,
        synchronous=together,
    )


def _kinds(groups: Sequence[Group]) -> list[str]:
    """Return the algorithm kinds: the reference first, then in registry order."""
    found = {group.first.trial.algorithm for group in groups}
    table = [kind for kind in ALGORITHMS if kind in found]
    rest = sorted(found.difference(table))
    references = {g.first.trial.algorithm for g in groups if g.first.trial.is_reference}
    return sorted(table + rest, key=lambda kind: kind not in references)

"""The sentences that open the answer: who wins in which conditions."""

from collections.abc import Sequence

from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.decision.result import Basis, Outcome
from dsgd_bench.io.phrases import join_names
from dsgd_bench.report.answer import names, race_lines
from dsgd_bench.report.answer.grid import Column
from dsgd_bench.report.tables.numbers import format_range

MAX_PLACES = 2
"""Number of conditions that a sentence names; more are counted."""


def describe_finding(columns: Sequence[Column]) -> str:
    """Return any gain over plain DDP, the wins of rivals, and the other leads."""
    rival_wins, other_wins, ahead = [], [], []
    for column in columns:
        result = column.verdict.result
        if result.winner and result.rival_leads:
            rival_wins.append(column)
        elif result.winner:
            other_wins.append(column)
        elif result.outcome is Outcome.AHEAD:
            ahead.append(column)

    sentences = _describe_rival_wins(rival_wins, columns)
    limit = 1 if sentences else MAX_PLACES  # both sentences fit into two lines
    for subject, own in _group_by_leader(other_wins).items():
        place = _locate(own, columns, limit)
        if _are_raced(own):  # else it would seem to contradict the gain over plain DDP
            sentences.append(f"No rival beats {_name_best(own)}{place}.")
        else:
            sentences.append(f"{subject} is fastest{place}.")
    has_wins = bool(sentences)
    for subject, own in _group_by_leader(ahead).items():
        # Beside a win, an untested lead of all-reduce is no news.
        if not has_wins or own[0].verdict.result.rival_leads:
            place = _locate(own, columns)
            sentences.append(f"{subject} was ahead{place}, which may be luck.")
    parts = [
        *race_lines.describe_best_choice(columns),
        *(sentences or [_describe_no_lead(columns)]),
        race_lines.describe_crashed(columns),
    ]
    return " ".join(filter(None, parts))


def _describe_rival_wins(won: Sequence[Column], columns: Sequence[Column]) -> list[str]:
    """Return one sentence if a rival is among the best in all wins, or else several."""
    if not won:
        return []
    groups = [list(won)]
    if not _list_common_rivals(won):
        groups = list(_group_by_leader(won).values())

    sentences = []
    for group in groups:
        rivals, result = _list_common_rivals(group), group[0].verdict.result
        subjects = [config.name for config in rivals]
        place = _locate(group, columns, limit=MAX_PLACES + 1).strip()
        if place:
            opening = f"{names.capitalize(place)}, "
        else:
            opening, subjects[0] = "", names.name_subject(rivals[0], result)
        verb = "is" if len(rivals) == 1 else "are"
        sentences.append(
            f"{opening}{join_names(subjects)} {verb} {_describe_gain(group)}"
            f" {_name_baseline(group)}."
        )
    return sentences


def _are_raced(columns: Sequence[Column]) -> bool:
    return all(column.verdict.result.basis is Basis.RACE for column in columns)


def _name_best(columns: Sequence[Column]) -> str:
    return f"the {names.name_baseline(columns)}"


def _name_baseline(columns: Sequence[Column]) -> str:
    if any(column.verdict.result.plain for column in columns):
        return _name_best(columns)
    found = set()
    for result in (column.verdict.result for column in columns):
        if result.baseline:
            found.add(names.name_side(result.baseline, result))
    return found.pop() if len(found) == 1 else _name_best(columns)


def _list_common_rivals(columns: Sequence[Column]) -> list[ConfigSummary]:
    """Return the rivals that are the best one, or close to it, in every column."""
    common = _list_best_rivals(columns[0])
    for column in columns[1:]:
        best_names = {config.name for config in _list_best_rivals(column)}
        common = [config for config in common if config.name in best_names]
    return common


def _list_best_rivals(column: Column) -> list[ConfigSummary]:
    result = column.verdict.result
    return [result.rival, *result.close_rivals] if result.rival else []


def _describe_gain(columns: Sequence[Column]) -> str:
    """Return "about 1.3 times as fast as"; without known speedups, "faster than"."""
    results = [column.verdict.result for column in columns]
    if any(result.speedup is None or result.is_bound for result in results):
        return "faster than"
    gains = format_range([f"{result.speedup:.1f}" for result in results])
    return f"about {gains} times as fast as"


def _group_by_leader(columns: Sequence[Column]) -> dict[str, list[Column]]:
    """Return the columns by the name of their leader, as a sentence begins with it."""
    groups: dict[str, list[Column]] = {}
    for column in columns:
        result = column.verdict.result
        if result.leader:
            subject = names.name_subject(result.leader, result)
            groups.setdefault(subject, []).append(column)
    return groups


def _locate(
    some: Sequence[Column], columns: Sequence[Column], limit: int = MAX_PLACES
) -> str:
    """Return " with random delays", " in 3 of the 5 conditions", or the like."""
    if len(columns) == 1:
        return f" with {columns[0].phrase}" if columns[0].phrase else ""
    has_only_sizes = len({column.condition for column in columns}) == 1
    if len(some) == len(columns):
        return " at every size" if has_only_sizes else " in every condition"
    if has_only_sizes or len(some) <= limit:
        return names.name_conditions(some, columns)
    return f" in {len(some)} of the {len(columns)} conditions"


def _describe_no_lead(columns: Sequence[Column]) -> str:
    outcomes = {column.verdict.result.outcome for column in columns}
    if outcomes == {Outcome.TOO_CLOSE} and _are_raced(columns):
        return f"No rival clearly beats {_name_best(columns)}."
    if outcomes & {Outcome.TOO_CLOSE, Outcome.TIE}:
        return "No algorithm is clearly the fastest."
    if outcomes == {Outcome.UNOPPOSED} and _are_raced(columns):
        return "No rival has a time."
    if outcomes == {Outcome.UNOPPOSED}:
        return "There is only one algorithm to rank, so there is no comparison."
    return "There is no result."

"""Text that sets a paper's published value beside the measured one."""

from collections.abc import Sequence

from dsgd_bench.analysis.aggregation import RunGroup
from dsgd_bench.analysis.claims.study_claims import check_claims
from dsgd_bench.analysis.claims.verdicts import Outcome
from dsgd_bench.report.tables.numbers import format_estimate


def findings(groups: Sequence[RunGroup]) -> list[str]:
    """Return one sentence for each claim that a study's runs test."""
    study = groups[0].first.trial.study if groups else ""
    return [
        f"{paper.name}, {outcome.claim.title}: {'; '.join(describe(outcome))}."
        for paper, outcome in check_claims(study, groups)
    ]


def describe(outcome: Outcome) -> list[str]:
    """Return "paper: about 3, here: 2.91 (reproduced)", and what limits it."""
    claim = outcome.claim
    parts = [
        f"paper: {claim.statement}, here: {format_value(outcome)} "
        f"({format_verdict(outcome)})"
    ]
    if outcome.against_strongest:
        strongest = format_estimate(outcome.against_strongest)
        parts.append(f"speedup over {claim.strongest_baseline}: {strongest}")
    if outcome.averagings is not None:
        parts.append(f"averagings per gradient: {outcome.averagings:.2f}")
    if claim.fitted:
        parts.append(f"fitted to the paper: {claim.fitted}")
    return parts


def format_value(outcome: Outcome) -> str:
    """Return the measured value with its interval."""
    value = outcome.value
    if value and outcome.claim.quantity == "accuracy":
        if value.confidence is None:
            seeds = f"{value.count} seed{'s' * (value.count > 1)}"
            return f"{value.value:+.2f} points on {seeds}"
        return f"{value.value:+.2f} [{value.low:+.2f}, {value.high:+.2f}] points"
    if value and outcome.claim.quantity.endswith("exponent"):
        interval = f" [{value.low:z.2f}, {value.high:z.2f}]" if value.confidence else ""
        return f"{value.value:z.2f}{interval}"
    return format_estimate(value)


def format_verdict(outcome: Outcome) -> str:
    """Return the verdict, followed by its reason if it has one."""
    return ": ".join(filter(None, (outcome.verdict, outcome.reason)))

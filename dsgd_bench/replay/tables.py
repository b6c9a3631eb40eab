"""Text tables and JSON output of a replay."""

import json
from collections.abc import Mapping
from pathlib import Path

from dsgd_bench.bench.output import table
from dsgd_bench.config import naming
from dsgd_bench.config.identity import trial_id
from dsgd_bench.errors import ConfigError
from dsgd_bench.io.files import write_text
from dsgd_bench.replay.whatif import Answers
from dsgd_bench.report.tables.numbers import format_number

TRUSTED = 0.15
"""Relative error of the unchanged replay above which the output warns the user."""


def epochs(answers: Answers) -> list[tuple[str, float]]:
    """Return the name and seconds per epoch of the original run and each scenario."""
    virtual = answers.record.trace.fabric == "virtual"
    return [
        ("as simulated" if virtual else "as measured", answers.record.epoch),
        ("unchanged replay", answers.replayed),
        *answers.scenes.items(),
    ]


def lines(answers: Answers) -> list[str]:
    """Return the results as lines of text for the terminal."""
    trace = answers.record.trace
    rows = [
        {
            "Scenario": name,
            "s per epoch": format_number(seconds),
            "Relative to replay": _share(seconds / answers.replayed),
        }
        for name, seconds in epochs(answers)
    ]
    return [
        f"# {naming.description(trace.trial)}, {trace.path}",
        f"# network: {answers.network.name or 'from the trial'}",
        *table(rows),
        "",
        _error(answers),
        "",
        *table(_culprits(answers)),
        "",
        "The cost of a cause is the time saved by removing only that cause. Delays",
        "that mask each other are not counted, so the costs do not sum to the epoch.",
        "",
        *table(_waited(answers)),
    ]


def _error(answers: Answers) -> str:
    error = answers.error
    words = f"The unchanged replay is off by {100 * error:+.1f} %"
    if abs(error) <= TRUSTED:
        return f"{words}."
    return (
        f"{words}, more than {100 * TRUSTED:.0f} %: it does not reproduce this run, so "
        "the estimates are unreliable."
    )


def _culprits(answers: Answers) -> list[dict[str, str]]:
    return [
        {
            "Cause": culprit.name,
            "s per epoch": format_number(culprit.seconds),
            "Share of replay": _share(culprit.seconds / answers.replayed),
        }
        for culprit in answers.culprits
    ]


def _waited(answers: Answers) -> list[dict[str, str]]:
    return [
        {
            "Rank": str(worker),
            "Slowdown": f"{slower:.3g}x",
            "Waiting caused, rank-s per epoch": format_number(waited),
        }
        for worker, (slower, waited) in enumerate(
            zip(answers.record.slowness, answers.waited, strict=True)
        )
    ]


def _share(share: float) -> str:
    return f"{100 * share:.1f} %".replace("-0.0", "0.0")


def write_json(path: Path, answers: Answers) -> None:
    """Write all results as JSON; times are in seconds per epoch.

    Raises
    ------
    ConfigError
        If the file cannot be written.
    """
    record = answers.record
    content = {
        "trace": str(record.trace.path),
        "trial": trial_id(record.trace.trial),
        "network": answers.network.name,
        "measured": record.epoch,
        "replayed": answers.replayed,
        "error": answers.error,
        "what_if": _with_former_names(answers.scenes),
        "cost": {culprit.name: culprit.seconds for culprit in answers.culprits},
        "slowness": record.slowness,
        "waited_for": answers.waited,
    }
    try:
        write_text(path, json.dumps(content, indent=1) + "\n")
    except OSError as error:
        raise ConfigError(f"--json {path} cannot be written: {error}") from None


def _with_former_names(scenes: Mapping[str, object]) -> dict[str, object]:
    """Add the key that the first release used for the scenario without slowdown."""
    former = {"nobody slow": scenes["no slowdown"]} if "no slowdown" in scenes else {}
    return {**scenes, **former}

"""Report warnings: checks for conditions that make a study's results unreliable.

`CHECKS` lists them all. Each message states the cause, its effect on the results, and a
remedy.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from dsgd_bench.analysis.aggregation import missed_target
from dsgd_bench.analysis.algorithm_facts import StoredAlgorithm
from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.analysis.stats.medians import MIN_RUNS
from dsgd_bench.io.trial_folder import JOB, LOG
from dsgd_bench.report import legacy_warning, no_traffic_warning
from dsgd_bench.report.divergence import divergence_advice
from dsgd_bench.report.evidence import Evidence
from dsgd_bench.report.link_warnings import short_recordings, strange_links
from dsgd_bench.report.provenance_warnings import mixed_machines, mixed_provenance
from dsgd_bench.report.tables.numbers import number

PASSIVE = "passive"
"""Preflight verdict meaning that passive-target RMA needs no progress thread."""
SHORT_RECORDINGS = "short-recordings"
"""Kind of the warning about recordings, which ``recommend`` also prints."""
DOUBT = 2.0
"""Number of standard errors within which a loss may be on either side of the target."""
COARSE = 0.1
"""Resolution, as a fraction of the time to target, above which a report warns."""


@dataclass(frozen=True)
class Caution:
    """A report warning: its kind, such as a key of `CHECKS`, and its message."""

    kind: str
    text: str


def crashed(evidence: Evidence) -> Iterator[str]:
    """Warn about runs that crashed."""
    for line, rows in _with_status(evidence, "crashed"):
        reason = next((row.reason for row in rows if row.reason), "")
        yield (
            f"{_name(line)}: {_runs(rows, line)} crashed"
            f"{_because(reason)}. No time is shown for"
            f" a crashed run. See {LOG} in {rows[0].trial.id}/, then run the study"
            " again: finished trials are skipped."
        )


def nameless(evidence: Evidence) -> Iterator[str]:
    """Warn about failed trials whose settings cannot be read."""
    for folder, reason in evidence.collected.nameless:
        yield (
            f"{folder} failed{_because(reason)}, and its {JOB} cannot be read: the"
            " trial is counted but does not appear in the table. Run the study again."
        )


def copied(evidence: Evidence) -> Iterator[str]:
    """Warn about duplicate trial folders, which are not counted."""
    for folder in evidence.collected.copies:
        yield (
            f"{folder} duplicates another trial of this study and is not counted. Move"
            " it out of the study folder."
        )


def unreadable(evidence: Evidence) -> Iterator[str]:
    """Warn about trials whose trace is missing or damaged."""
    for path, problem in evidence.collected.unreadable:
        yield (
            f"{path} cannot be read ({problem}). The run counts as failed. Delete its"
            " folder and run the study again."
        )


def unfinished(evidence: Evidence) -> Iterator[str]:
    """Warn about trials that are still running or were interrupted."""
    count = len(evidence.collected.unfinished)
    if count:
        yield (
            f"{count} trial{'s are' if count > 1 else ' is'} neither finished nor"
            " failed, and not in the table. Wait for the study to end, or run it again"
            " to resume."
        )


def diverged(evidence: Evidence) -> Iterator[str]:
    """Warn about runs whose loss became infinite or NaN."""
    for line, rows in _with_status(evidence, "diverged"):
        advice = divergence_advice(rows[0].trial.settings)
        yield (
            f"{_name(line)}: {_runs(rows, line)} diverged, so the time per epoch is"
            f" not meaningful. {advice}"
        )


def unreached(evidence: Evidence) -> Iterator[str]:
    """Warn, once per target, about configurations in which no run reached it."""
    found: dict[str, list[str]] = {}
    for line in evidence.lines:
        target = line.group.first.trial.target
        if target and not line.group.reached and not line.is_control:
            found.setdefault(target, []).append(_name(line))
    for target, names in found.items():
        points = f"{len(names)} configurations"
        if len(names) == 1:
            points = "one configuration"
        yield (
            f"No run of {points} reached the target ({target}), so there is no time to"
            f" compare: {'; '.join(names)}. Raise study.budget, or set an easier"
            " target."
        )


def flatters(evidence: Evidence) -> Iterator[str]:
    """Warn about configurations in which only some runs reached the target."""
    for line in evidence.lines:
        group = line.group
        misses = sum(map(missed_target, group.rows))
        if misses and group.reached and not line.is_control:
            yield (
                f"{_name(line)}: {misses} of {len(group.rows)} runs did not reach the"
                " target; a miss counts as infinite in medians and ratios. Raise"
                " study.budget."
            )


def doubtful(evidence: Evidence) -> Iterator[str]:
    """Warn if sampling error in the loss may decide whether the target was reached."""
    groups = [line.group for line in evidence.lines if not line.is_control]
    rows = [row for group in groups for row in group.rows if _in_doubt(row)]
    if rows:
        most = max(row.quality.loss_error or 0.0 for row in rows)
        yield (
            f"In {len(rows)} of {len(evidence.rows)} runs the lowest loss is within"
            f" {DOUBT:g} standard errors ({number(most)}) of the target. The loss is"
            " estimated on a sample, so evaluating all training data could change"
            " whether the target is reached. Set measure.sample = 0 to be sure."
        )


def mixed_evaluation(evidence: Evidence) -> Iterator[str]:
    """Warn if some runs were evaluated on a sample and others on all training data."""
    errors = [row.quality.loss_error for row in evidence.rows]
    sampled = sum(1 for error in errors if error)
    if sampled and 0.0 in errors:
        yield (
            f"{sampled} of {len(errors)} runs were evaluated on a sample, and others on"
            " all training data (by an earlier version, or as set in the study). Their"
            " losses and times to target differ by the sampling error. Run all trials"
            " with measure.sample = 0."
        )


def few_repeats(evidence: Evidence) -> Iterator[str]:
    """Warn if a configuration has too few runs for a confidence interval."""
    runs = [len(line.group.rows) for line in evidence.lines]
    fewest = min(runs, default=MIN_RUNS)
    if fewest < MIN_RUNS:
        yield (
            f"With {fewest} run{'s' if fewest > 1 else ''} per configuration there is"
            f" no 95 % confidence interval of the median, which needs {MIN_RUNS} runs."
            f" Differences may be noise. Set study.repeats to {MIN_RUNS} or more."
        )


def oversubscribed(evidence: Evidence) -> Iterator[str]:
    """Warn if ranks had to share CPU cores."""
    rows = [row for row in evidence.rows if row.origin.oversubscribed]
    if not rows:
        return
    ranks = max(row.trial.ranks for row in rows)
    where, limited = _shared_cores(rows[0]), ""
    if any(row.origin.cpu_quota for row in rows):
        limited = " The CPU quota of a control group (cgroup) sets this limit."
    if all(row.trial.factors.get("compute.mode") == "emulated" for row in rows):
        yield (
            f"{ranks} ranks {where}: emulated compute sleeps and is unaffected, but"
            " transfer and update may wait for a core. Trust the times per epoch only"
            " if those two categories are small; otherwise use one core per"
            f" rank.{limited}"
        )
    else:
        yield (
            f"{ranks} ranks {where}: ranks compete for cores, which distorts the times"
            " of all algorithms. Use at most one rank per core, or compute ="
            f' {{mode = "emulated"}}.{limited}'
        )


def shared_gpus(evidence: Evidence) -> Iterator[str]:
    """Warn if ranks shared a GPU without NVIDIA's Multi-Process Service (MPS)."""
    gpus = [gpu for row in evidence.rows for gpu in row.origin.gpus]
    most = max((gpu.ranks for gpu in gpus if not gpu.mps), default=1)
    if most > 1:
        yield (
            f"{most} ranks shared one GPU without NVIDIA's Multi-Process Service: their"
            " kernels ran in turn, so each rank's compute time includes the kernels of"
            " other ranks. Start nvidia-cuda-mps-control -d before the ranks, or use"
            " one rank per GPU."
        )


def _shared_cores(row: RunMetrics) -> str:
    """Return a short phrase describing how the ranks of a run shared cores."""
    places = row.origin.placement
    cores = row.origin.cores or row.origin.cores_allowed
    if places and not all(place.shares for place in places):
        return f"({sum(place.shares for place in places)} of them sharing cores)"
    if places and places[-1].node:
        return f"on {places[-1].node + 1} nodes, sharing cores"
    return "shared cores" if cores is None else f"on {cores:g} cores"


def known_bugs(evidence: Evidence) -> Iterator[str]:
    """Warn about known MPI library bugs that could have affected the runs."""
    found: dict[str, int] = {}
    for row in evidence.rows:
        for sentence in row.origin.known_bugs:
            found[sentence] = found.get(sentence, 0) + 1
    for sentence, count in found.items():
        yield (
            f"{count} of {len(evidence.rows)} runs may be affected by a known bug in"
            f" their MPI library: {sentence}."
        )


def needs_help(evidence: Evidence) -> Iterator[str]:
    """Warn if the MPI library lacked asynchronous passive-target RMA progress."""
    rows = [
        row
        for row in evidence.rows
        if row.trial.facts and not row.trial.facts.end_together
    ]
    verdicts = [verdict for row in rows if (verdict := _active(row.progress))]
    if not verdicts:
        return
    count = f"In {len(verdicts)} of {len(rows)} asynchronous runs, RMA operations"
    if any("waits" in verdict for verdict in verdicts):
        yield (
            f"{count} made no progress while their target rank was computing (verdict:"
            " waits). Averaging then waits for the peer's gradient, so asynchronous"
            ' algorithms look slower than they are. Set progress = "auto" in the'
            " machine file, or use another MPI library (dsgd-bench doctor)."
        )
    else:
        yield (
            f"{count} on a computing rank completed only with a progress thread"
            " (verdict: with-thread), which takes CPU time from every rank. Compare"
            " with an MPI library whose verdict is passive (dsgd-bench doctor)."
        )


def interrupted(evidence: Evidence) -> Iterator[str]:
    """Warn about runs that were stopped and resumed from a checkpoint."""
    rows = [row for row in evidence.rows if row.interruptions]
    if rows:
        most = max(row.interruptions for row in rows)
        yield (
            f"{len(rows)} of {len(evidence.rows)} runs were stopped at the end of a"
            f" batch job, up to {most} times, and resumed from a checkpoint. The clock"
            " was paused, but messages in flight were delivered first, caches were cold"
            " afterwards, and the nodes may have changed. If times matter, set"
            ' when_stopped = "rerun" in the machine file.'
        )


def unsaid(evidence: Evidence) -> Iterator[str]:
    """Warn about algorithms whose declared `Facts` are incomplete or not stored."""
    facts = {row.trial.algorithm: row.trial.facts for row in evidence.rows}
    for kind, known in facts.items():
        if known is None or (isinstance(known, StoredAlgorithm) and not known.complete):
            yield (
                f"The results of {kind} do not include the properties (Facts) of the"
                " algorithm or its graph, so the checks and lower bounds that need them"
                " are omitted. Run the trials again in another results folder."
            )
        elif known.unsaid:
            yield (
                f"{kind} does not declare its {', '.join(known.unsaid)}, so the checks"
                " that depend on this are skipped. Add it to the algorithm's Facts."
            )


def coarse_copies(evidence: Evidence) -> Iterator[str]:
    """Warn about the coarsest time to target if its resolution exceeds `COARSE`."""
    gaps = {
        row.target.resolution / row.target.seconds: row
        for row in evidence.rows
        if row.target.resolution and row.target.seconds
    }
    if gaps and max(gaps) > COARSE:
        row = gaps[max(gaps)]
        yield (
            f"The time to target of {row.trial.label}, {row.trial.slowdown}"
            f" ({number(row.target.seconds)} s) has a resolution of only"
            f" {number(row.target.resolution)} s, because snapshots were far apart"
            " at the"
            " crossing. Smaller differences are not significant. Raise measure.copies,"
            " or lower study.budget."
        )


CHECKS: dict[str, Callable[[Evidence], Iterator[str]]] = {
    "crashed": crashed,
    "nameless": nameless,
    "copied": copied,
    "unreadable": unreadable,
    "unfinished": unfinished,
    legacy_warning.KIND: legacy_warning.legacy_runs,
    "diverged": diverged,
    no_traffic_warning.KIND: no_traffic_warning.no_traffic,
    "unreached": unreached,
    "flatters": flatters,
    "mixed-provenance": mixed_provenance,
    "mixed-machines": mixed_machines,
    "known-bugs": known_bugs,
    "strange-links": strange_links,
    SHORT_RECORDINGS: short_recordings,
    "unsaid": unsaid,
    "oversubscribed": oversubscribed,
    "shared-gpus": shared_gpus,
    "progress": needs_help,
    "interrupted": interrupted,
    "coarse-copies": coarse_copies,
    "doubtful-target": doubtful,
    "mixed-evaluation": mixed_evaluation,
    "few-repeats": few_repeats,
}
"""Registry of warning checks by kind, most severe first."""


def cautions(evidence: Evidence) -> list[Caution]:
    """Return every warning that applies to one study."""
    return [
        Caution(kind, text)
        for kind, check in CHECKS.items()
        for text in check(evidence)
    ]


def _active(progress: Mapping[str, Any]) -> set[str]:
    """Return the verdicts in `progress` that are not `PASSIVE`."""
    words: set[str] = set()
    for name, value in progress.items():
        if isinstance(value, Mapping):
            words |= _active(value)
        elif name.startswith("verdict") and value != PASSIVE:
            words.add(str(value))
    return words


def _in_doubt(row: RunMetrics) -> bool:
    """Return whether the lowest loss is within `DOUBT` standard errors of target."""
    target = row.trial.factors.get("measure.target.loss")
    losses = [loss for _, loss in row.quality.curve]
    error = row.quality.loss_error
    if target is None or not error or not losses:
        return False
    return bool(abs(min(losses) - target) < DOUBT * error)


def _with_status(
    evidence: Evidence, status: str
) -> Iterator[tuple[ConfigSummary, list[RunMetrics]]]:
    for line in evidence.lines:
        rows = [row for row in line.group.rows if row.status == status]
        if rows:
            yield line, rows


def _because(reason: str) -> str:
    return f" ({reason.rstrip('.')})" if reason else ""


def _runs(rows: Sequence[RunMetrics], line: ConfigSummary) -> str:
    return f"{len(rows)} of {len(line.group.rows)} runs"


def _name(line: ConfigSummary) -> str:
    """Return a configuration's label: its case, algorithm and slowdown."""
    words = [line.case, line.algorithm]
    if line.group.first.trial.slowdown != "none":
        words.append(line.group.first.trial.slowdown)
    return ", ".join(word for word in words if word)

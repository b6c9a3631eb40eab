"""The cost of batch jobs for ``submit``: core-hours, GPU-hours and disk use."""

from collections.abc import Callable, Iterator, Sequence

from dsgd_bench.batch.groups import TrialGroup
from dsgd_bench.cli.console import (
    create_console,
    create_table,
    format_duration,
    format_size,
)
from dsgd_bench.io.phrases import pluralize

HEADINGS = (
    *("ranks", "nodes", "trials", "jobs", "time limit\nper job"),
    *("estimated\ntotal time", "estimated\ncore-hours", "maximum\ncore-hours"),
)


def print_job_table(
    groups: Sequence[TrialGroup], stop_margin: float, *, with_totals: bool
) -> None:
    """Print the jobs, their cost, and warnings about their time limits."""
    from rich.text import Text

    table = create_table()
    for heading in HEADINGS:
        table.add_column(Text(heading), justify="right")
    for group in groups:
        table.add_row(
            str(group.ranks),
            str(group.nodes),
            group.plan.task if group.plan else str(len(group.trials)),
            str(group.jobs),
            format_duration(group.limit_seconds),
            "unknown" if group.seconds is None else format_duration(group.seconds),
            format_hours(group.core_hours),
            format_hours(group.max_core_hours),
        )
    console = create_console()
    console.print(table)
    totals = describe_totals(groups) if with_totals else ()
    for line in (*totals, *_describe_assumptions(groups)):
        console.print(line, soft_wrap=True)
    for group in groups:
        if warning := group.time_limit_warning(stop_margin):
            console.print(f"warning: {warning}", soft_wrap=True)


def describe_totals(groups: Sequence[TrialGroup]) -> Iterator[str]:
    """Yield the cost of all jobs together, in one line for each resource."""
    work = pluralize(sum(len(group.trials) for group in groups), "trial")
    if any(group.plan for group in groups):
        work = pluralize(len(groups), "job")
    yield f"{work}, {_describe_hours(groups, 'core', lambda group: group.cores)}"
    if any(group.gpus for group in groups):
        yield _describe_hours(groups, "GPU", lambda group: group.gpus)
    if any(group.batch.exclusive for group in groups):
        yield (
            "the nodes are exclusive, so your site may bill their unused cores too: "
            + _describe_hours(groups, "node", lambda group: group.nodes)
        )
    if restarts := max((group.batch.restarts for group in groups), default=0):
        yield f"the maxima include {pluralize(restarts, 'restart')} of every job"
    yield _describe_disk_use(groups)


def _describe_hours(
    groups: Sequence[TrialGroup], unit: str, count: Callable[[TrialGroup], int]
) -> str:
    """Describe the hours of a resource, of which each job holds `count` units."""
    estimate = None
    if all(group.seconds is not None for group in groups):
        estimate = sum(count(group) * (group.seconds or 0) for group in groups) / 3600
    limit = sum(count(group) * group.max_hours for group in groups)
    if estimate and estimate > limit:
        return (
            f"{format_hours(estimate)} {unit}-hours estimated to finish, but the time "
            f"limits allow {format_hours(limit)} at most"
        )
    return (
        f"{format_hours(estimate)} {unit}-hours estimated, "
        f"{format_hours(limit)} at most"
    )


def _describe_disk_use(groups: Sequence[TrialGroup]) -> str:
    from dsgd_bench.study.plan import RECORD_BYTES

    if all(group.result_bytes is not None for group in groups):
        results = sum(group.result_bytes or 0 for group in groups)
        text = f"disk: about {format_size(results)} of results before compression"
    else:
        text = f"disk: {RECORD_BYTES} bytes per step and rank before compression"
    if checkpoints := sum(group.jobs * group.checkpoint_bytes for group in groups):
        text += f", and up to {format_size(checkpoints)} of checkpoints"
    return text


def _describe_assumptions(groups: Sequence[TrialGroup]) -> Iterator[str]:
    from dsgd_bench.study.submission import gpu_estimate

    if any(group.is_awaited for group in groups[:-1]):
        yield "the other jobs wait for the first one, because they need its runs"
    if len(groups) > 1 and all(group.runs_alone for group in groups):
        yield (
            "the jobs run one after another, because they could share switches: submit "
            "adds a --dependency on the previous job to each script"
        )
    trials = [trial for group in groups if not group.plan for trial in group.trials]
    if any(map(gpu_estimate.applies_to, trials)):
        yield gpu_estimate.NOTE
    if any(trial.measure.stop_at_target for trial in trials):
        yield "estimates are for the whole budget, but trials stop at their target"
    if any(group.seconds is None for group in groups):
        yield "the gradient time is not known, so the jobs may not fit their time limit"


def format_hours(hours: float | None) -> str:
    """Format hours with three digits, or as unknown."""
    if hours is None:
        return "unknown"
    return f"{hours:.3g}" if hours < 100 else f"{hours:.0f}"

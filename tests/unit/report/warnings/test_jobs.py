"""The hosts, factors and trials that the warnings about unlike jobs name."""

from dataclasses import replace

import pytest

from dsgd_bench.analysis.unlike_jobs import GRADIENT, MESSAGE, SlowerJob
from dsgd_bench.report.warnings import jobs
from tests.support.runs.known_runs import change
from tests.support.runs.report_verdicts import make_runs
from tests.unit.analysis.test_unlike_jobs import NEW, OLD, everywhere, in_job
from tests.unit.report.warnings.test_thresholds import read_numbers, warn


def run_in_two_jobs(pace, batch=32):
    """Return a run on the new hosts, and two on old ones with this pace."""
    old = replace(OLD, paces=everywhere(pace))
    own_batch = {"problem.batch": batch, "algorithm.problem.batch": batch}
    later = in_job(old, make_runs("adpsgd", 1.0, 1.0), 1, **own_batch)
    return in_job(NEW, make_runs("sgp", 1.0)), later


def test_the_slower_trials_are_counted_and_listed():
    first, later = run_in_two_jobs(3)
    text = warn("unlike-jobs", first, later)
    assert read_numbers(text)[0] == 2
    hosts, factor = text.split(": ")[1].split(" took up to ")
    assert (hosts, read_numbers(factor)[0]) == ("old[0-3]", pytest.approx(3, rel=0.02))
    assert text.split(": ")[-1].split() == sorted(run.trial.id for run in later)


@pytest.mark.parametrize(
    ("pace", "batch", "kinds"),
    [(1, 32, []), (1, 16, ["uncompared-jobs"]), (3, 16, ["unlike-jobs"])],
)
def test_another_batch_is_reported_unless_the_hosts_are_known_to_be_slower(
    pace, batch, kinds
):
    rows = run_in_two_jobs(pace, batch)
    assert [x for x in ("unlike-jobs", "uncompared-jobs") if warn(x, *rows)] == kinds


def test_each_operation_has_its_slower_hosts_and_its_largest_factor():
    runs = make_runs("sgp", 1.0)
    resumed = change(runs, interruptions=1)
    text = jobs.describe_slower_hosts(
        [
            SlowerJob(runs, ("a",), ("x",), GRADIENT, 2.0),
            SlowerJob(runs, ("b",), ("y",), GRADIENT, 3.0),
            SlowerJob(resumed, ("c",), ("x",), GRADIENT, 2.5),
            SlowerJob(resumed, ("d",), ("d",), MESSAGE, 4.0),
        ]
    )
    gradients, messages = text.split(", and ")
    assert gradients == "a,b took up to 3.00 times as long per gradient as y"
    assert messages.startswith("d, or the earlier hosts")
    assert messages.endswith("4.00 times as long per message as d in another job")

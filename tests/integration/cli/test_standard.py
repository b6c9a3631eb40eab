"""The standard benchmark on MPI ranks, with a small vector and short trials."""

import pytest

from tests.support.studies.standard_runs import QUICK, as_options

pytestmark = pytest.mark.slow

OPTIONS = as_options([*QUICK, "compute.device=cpu"])


def test_a_job_runs_the_benchmark_on_all_its_ranks(dsgd_bench):
    process = dsgd_bench.in_job(2, "run", "standard", *OPTIONS, PYTHONPATH="")
    assert process.returncode == 0, process.stderr
    assert "FOM trials_finished 21 count" in process.stdout
    answer = " ".join(process.stdout.rpartition("FOM ")[2].split())
    for words in (
        "2 ranks per node",
        "no GPUs",
        "transport:",
        "random delays",
        "No checked transfer was corrupted",
    ):
        assert words in answer
    assert "Not comparable with other results: compute.seconds = 0.01" in answer


def test_a_lone_confirming_trial_is_named_and_keeps_the_result_id(dsgd_bench):
    changes = (
        *("algorithm.kind=allreduce-bucketed", "slowdown.kind=none", "study.nodes=2"),
        *("network.preset=ethernet-10", "network.inter_node.bandwidth=2e8"),
    )
    first = dsgd_bench("simulate", "standard", *as_options(changes)).stdout
    second = dsgd_bench("report", "results/standard").stdout
    assert ",compute.accumulation=" in first
    assert first.splitlines()[-1] == second.splitlines()[-1]


@pytest.mark.exhaustive
@pytest.mark.parametrize("in_job", [False, True])
def test_omitted_trials_are_no_failures_and_one_is_checked_again(dsgd_bench, in_job):
    changes = "benchmark.round_seconds=1e-9", "algorithm.kind=osgp", "study.ranks=1,2"
    words = "run", "standard", *OPTIONS, *as_options(changes)
    first = dsgd_bench.in_job(2, *words) if in_job else dsgd_bench(*words)
    assert first.returncode == 0, first.stderr
    assert "FOM trials_omitted 3 count" in first.stdout
    assert "Omitted for traffic: sgp on 2 ranks needs" in first.stdout
    second = dsgd_bench(*words)
    assert (second.returncode, second.stderr.count("omitted (")) == (0, 1)


def test_a_benchmark_that_omits_everything_says_why(dsgd_bench):
    changes = "benchmark.round_seconds=1e-9", "algorithm.kind=osgp"
    process = dsgd_bench.in_job(2, "run", "standard", *OPTIONS, *as_options(changes))
    assert process.returncode != 0
    assert "omitted every trial" in process.stderr
    assert "Traceback" not in process.stderr

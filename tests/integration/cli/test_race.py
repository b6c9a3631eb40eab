"""A race on new ranks and inside an MPI job, with a rival that always crashes."""

import pytest

from dsgd_bench.config import shipped
from dsgd_bench.trace import trials
from tests.support.runs.summaries import read_verdicts

pytestmark = pytest.mark.slow

CHANGES = (
    *("problem.hidden=[8]", "problem.batch=16", "study.ranks=2", "optimizer.lr=0.05"),
    *("study.reference_ranks=2", "tune.target_steps=10", "study.budget.samples=768"),
    *('algorithm.kind=["allreduce", "sgp", "broken.py:my_sgd"]', "slowdown.kind=none"),
)
COMMAND = "run", "sweep", *(f"--set={change}" for change in CHANGES)


@pytest.fixture
def folder(dsgd_bench):
    """Write the rival, and return the folder of the results."""
    text = (shipped.PLUGIN_TEMPLATES / "my_sgd.py").read_text()
    text = text.replace("mixer.mix()", "raise ValueError('it is broken')")
    (dsgd_bench.folder / "broken.py").write_text(text)
    return dsgd_bench.folder / "results" / "sweep"


def check_answer(process, folder):
    assert process.returncode == 0, process.stderr
    assert "it is broken" in " ".join(process.stdout.split())
    (verdict,) = read_verdicts(folder)
    assert verdict["result"]["interval"]  # also on a disturbed machine
    raced = trials.read_trials(folder / trials.SEARCHES)
    assert {x.seed for x in raced if x.algorithm.kind == "sgp"} >= {0, 1, 2, 3}


def test_new_ranks_go_on_without_a_rival_that_crashes(dsgd_bench, folder):
    check_answer(dsgd_bench(*COMMAND), folder)


def test_a_job_goes_on_without_a_rival_that_has_ended_two_jobs(dsgd_bench, folder):
    for _ in range(2):
        assert dsgd_bench.in_job(2, *COMMAND).returncode != 0
    check_answer(dsgd_bench.in_job(2, *COMMAND), folder)

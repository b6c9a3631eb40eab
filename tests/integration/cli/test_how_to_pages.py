"""The commands of the how-to pages, in their order, on a shortened ``smoke``.

Other tests launch ranks and submit jobs, so these simulate the trials instead.
"""

from pathlib import Path

import pytest

from tests.support.manual import HOW_TO, code_blocks, commands
from tests.support.studies.standard_runs import simulate_standard

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1200)]

SHORT = (
    "--set=algorithm.kind=adpsgd",
    "--set=slowdown.factor=4",
    "--set=study.budget={steps=30}",
    "--set=measure.target.validation_loss=5.0",
    "--set=tune={trials=4, seeds=1}",
)

ONE_CELL = ("study.ranks=2", "algorithm.kind=sgp", "slowdown.kind=none")


@pytest.fixture
def follow(command):
    """Return a function that runs a documented command, which must succeed."""

    def run(name, *words):
        if name in ("run", "simulate", "tune", "submit") and words[0] == "smoke":
            words += SHORT
        status, errors = command("simulate" if name == "run" else name, *words)
        assert status == 0, f"{name} {words}: {errors}"

    return run


def regression_tracking(follow):
    for cluster in ("cluster-a", "cluster-b"):
        simulate_standard(Path(cluster), *ONE_CELL, name="standard")
    for words in commands(HOW_TO / "analysis.md"):
        if words[0] in ("run", "compare", "archive", "history"):
            follow(*words)
    return "adpsgd.png"


def saving_sharing_and_reading(follow):
    (saving,) = (x for x in commands(HOW_TO / "own-problem.md") if "--save-models" in x)
    follow(*saving)
    (trace,) = map(str, Path().glob("results/smoke/*/trace.h5"))
    analysis = commands(HOW_TO / "analysis.md")
    for words in (x for x in analysis if x[0] in ("replay", "bundle", "verify")):
        follow(*(trace if word.endswith("ID/trace.h5") else word for word in words))
    (code,) = code_blocks(HOW_TO / "../reference/output.md", "python")
    exec(code.replace("results/smoke/ID/trace.h5", trace) + "trace.close()", {})
    return "results/smoke/*/model-final.npz"


def simulation_and_tuning(follow):
    simulator = commands(HOW_TO / "../explanation/simulator.md")
    simulations = [words for words in simulator if "smoke" in words]
    tuning = commands(HOW_TO / "algorithms-and-slowdowns.md")
    tuning = [words for words in tuning if "smoke" in words[1]]
    for words in simulations + tuning:
        follow(*words)
    return "results/smoke-tuned/report.html"


def recommendations(follow):
    for words in commands(HOW_TO / "standard.md"):
        if words[0] == "recommend" and "--ranks" in words:  # test_wheel runs the other
            follow(*words)
    return "results/recommend-*/figures/winners.csv"


@pytest.mark.parametrize(
    "steps",
    [
        regression_tracking,
        saving_sharing_and_reading,
        simulation_and_tuning,
        recommendations,
    ],
)
@pytest.mark.exhaustive  # each case takes up to minutes
def test_documented_commands_write_their_files(steps, follow, tmp_path):
    assert list(tmp_path.glob(steps(follow)))

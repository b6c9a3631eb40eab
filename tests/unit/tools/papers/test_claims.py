"""The papers' claims: their verdicts, their studies, and their lines in reports."""

from math import inf

import pytest
from msgspec import structs

import dsgd_bench as db
from dsgd_bench.analysis.claims.catalog import Claim, read_catalog
from dsgd_bench.analysis.claims.observations import (
    Observation,
    labels_of,
    select,
    with_changes,
)
from dsgd_bench.analysis.claims.verdicts import MIN_STEPS, decide, overall_verdict
from dsgd_bench.analysis.stats.medians import Estimate
from dsgd_bench.config import shipped
from dsgd_bench.config.identity import trial_id
from dsgd_bench.config.tuned import tune_options
from dsgd_bench.tools.papers import experiments
from dsgd_bench.tools.sample_factors.workload import global_batch
from dsgd_bench.tools.tuning.tasks import search_tasks

OWN, OTHER = {"algorithm": "own"}, {"algorithm": "other"}
PAPERS = list(read_catalog().papers.values())


def outcome_of(quantity, published, own, other, fitted="", wording=""):
    claim = Claim(
        "", quantity, published, "", OWN, OTHER, fitted=fitted, wording=wording
    )
    return decide(claim, [Observation(OWN, **own), Observation(OTHER, **other)])


def by_seed(*values):
    return dict(enumerate(values))


@pytest.mark.parametrize(
    ("published", "baseline", "fitted", "verdict"),
    [
        (4, (3.1, 3.2, 3.3), "", "reproduced"),
        (4, (3.1, 3.2, 3.3), "bandwidth", "partly"),
        (4, (2.1, 2.2, 2.3), "", "partly"),
        (4, (1.0, 4.0, 16.0), "", "partly"),
        (4, (0.8, 0.9, 0.9), "", "not reproduced"),
        (1, (1.0, 1.0, 1.0), "", "not reproduced"),
        (4, (), "", "not tested"),
    ],
)
def test_verdict_on_a_speedup(published, baseline, fitted, verdict):
    own, other = {"epoch": by_seed(1, 1, 1)}, {"epoch": by_seed(*baseline)}
    assert outcome_of("speedup", published, own, other, fitted).verdict == verdict


@pytest.mark.parametrize(
    ("steps", "verdict"), [(1000, "reproduced"), (999, "not tested")]
)
def test_accuracy_is_paired_by_seed_and_needs_long_training(steps, verdict):
    own = {"accuracy": by_seed(69.9, 79.8, 89.7), "steps": steps}
    outcome = outcome_of("accuracy", 0, own, {"accuracy": by_seed(70, 80, 90)})
    assert outcome.verdict == verdict
    assert outcome.value.low == pytest.approx(-0.2 - 4.303 * 0.1 / 3**0.5, abs=1e-3)


@pytest.mark.parametrize(
    ("quantity", "published", "here", "as_measurement", "as_bound"),
    [
        ("accuracy", -1.21, 1.07, "not reproduced", "not reproduced"),
        ("accuracy", -0.64, 0.1, "not reproduced", "not reproduced"),
        ("accuracy", 0.64, -0.1, "not reproduced", "not reproduced"),
        ("accuracy", -1.21, -0.5, "partly", "reproduced"),
        ("accuracy", -0.01, 0.3, "reproduced", "reproduced"),
        ("accuracy", 0, 2, "not reproduced", "reproduced"),
        ("speedup", 3, 9, "partly", "reproduced"),
        ("speedup", 0.5, 2, "not reproduced", "not reproduced"),
        ("slowdown", 1.3, 0.9, "not reproduced", "not reproduced"),
        ("slowdown", 8, 2, "not reproduced", "reproduced"),
        ("sample factor", 1.3, 0.9, "not reproduced", "not reproduced"),
    ],
)
def test_a_better_result_meets_only_a_bound_and_an_opposite_one_nothing(
    quantity, published, here, as_measurement, as_bound
):
    own = {
        "accuracy": by_seed(70 + here),
        "epoch": by_seed(1 / here if quantity == "speedup" else here),
        "sample_factor": Estimate(here, here, here, 1, None),
    }
    claim = quantity, published, own, {"accuracy": by_seed(70), "epoch": by_seed(1)}
    assert outcome_of(*claim).verdict == as_measurement
    assert outcome_of(*claim, wording="or better").verdict == as_bound


def test_divergence_refutes_a_claim():
    own = {"diverged": True, "steps": 1000}
    outcome = outcome_of("accuracy", 0, own, {"accuracy": by_seed(70, 80, 90)})
    assert (outcome.verdict, outcome.reason) == ("not reproduced", "diverged")


def test_exponent_of_a_square_root_law():
    stale = {"sample_factor": Estimate(4, 2, 8, 3, 0.95), "staleness": 160}
    fresh = {"sample_factor": Estimate(1, 0.5, 1, 3, 0.95), "staleness": 10}
    value = outcome_of("exponent", 1, stale, fresh).value
    assert (value.value, value.low, value.high) == pytest.approx((0.5, 0.25, 1))


def test_an_undetermined_sample_factor_refutes_nothing():
    stale = {"sample_factor": Estimate(inf, 0, inf, 3, 0.95), "staleness": 160}
    fresh = {"sample_factor": Estimate(1, 0.5, 1, 3, 0.95), "staleness": 10}
    assert outcome_of("exponent", 1, stale, fresh).verdict == "not tested"


@pytest.mark.parametrize(
    ("second", "overall"),
    [
        ("reproduced", "reproduced"),
        ("not reproduced", "partly"),
        ("not tested", "not fully tested"),
        ("not judged", "reproduced"),
    ],
)
def test_a_paper_is_reproduced_only_if_all_claims_are(second, overall):
    assert overall_verdict(["reproduced", second]) == overall


def test_an_unjudged_row_shows_its_value_without_a_verdict():
    claim = Claim("", "speedup", 4, "", OWN, OTHER, unjudged="our extension")
    own, other = Observation(OWN, by_seed(2)), Observation(OTHER, by_seed(1))
    outcome = decide(claim, [own, other])
    assert (outcome.verdict, outcome.reason) == ("not judged", "our extension")
    assert outcome.value.value == pytest.approx(0.5)


@pytest.mark.parametrize("paper", PAPERS, ids=lambda paper: paper.name)
def test_each_judged_speedup_has_the_accuracy_of_its_configuration(paper):
    def configuration(claim):
        return {key: value for key, value in claim.of.items() if key != "network"}

    judged = [claim for claim in paper.claims if not claim.unjudged]
    trained = [configuration(claim) for claim in judged if claim.quantity == "accuracy"]
    timed = [configuration(claim) for claim in judged if claim.quantity == "speedup"]
    assert timed
    assert all(each in trained for each in timed)
    assert not [claim for claim in judged if claim.of["study"].startswith("reference")]


@pytest.fixture(scope="module")
def plans():
    return experiments.plan_studies(PAPERS, quick=False)


def configurations(plans, timed):
    """Return an empty observation of each configuration that is timed, or trained."""
    found = {}
    for plan in plans:
        trained = [t for t in plan.simulated.trials if trial_id(t) in plan.trained]
        for trial in plan.simulated.trials if timed else (*trained, *plan.tuned.trials):
            found[plan.tuned.name, trial_id(trial)] = trial
    return [
        Observation(labels_of(study, trial))
        for (study, _), trial in found.items()
        if not trial.repeat
    ]


@pytest.mark.slow
def test_every_claim_selects_one_configuration_on_each_side_and_every_line_some(plans):
    known = {timed: configurations(plans, timed) for timed in (True, False)}
    for paper in PAPERS:
        for claim in paper.claims:
            for changes in ({}, claim.against, claim.strongest):
                labels = with_changes(claim.of, changes)
                count = len(select(known[claim.is_about_time], labels))
                assert count == (labels["study"] != "reference"), labels
        for timed, observations in known.items():
            for labels in structs.replace(paper, claims=[]).selections(timed=timed):
                assert select(observations, labels), labels


@pytest.mark.slow
def test_image_experiments_have_batch_norm_and_enough_steps(plans):
    trials = [
        trial
        for plan in plans
        for trial in plan.simulated.trials
        if trial_id(trial) in plan.trained and trial.algorithm.kind != "dasgd"
    ]
    assert trials
    for trial in trials:
        assert trial.problem.settings["batch_norm"]
        assert trial.budget.epochs * 60_000 / global_batch(trial) >= MIN_STEPS


@pytest.mark.parametrize(("seconds", "lines"), [(0.228, 2), (0.1, 0)])
@pytest.mark.slow
def test_report_compares_with_the_paper_only_in_its_setup(seconds, lines, tmp_path):
    changes = {"study.ranks": 32, "study.budget.steps": 3, "compute.seconds": seconds}
    study = db.read_study("sgp-paper", changes)
    trials = tuple(t for t in study.trials if t.algorithm.kind in ("allreduce", "sgp"))
    study = structs.replace(study, trials=trials)
    text = " ".join(str(db.simulate(study, results=tmp_path, progress=False)).split())
    assert text.count("paper: 3.07, here: ") == lines
    assert ("here: 4.2" in text) == ("here: 1.2" in text) == bool(lines)


@pytest.mark.slow
def test_tuned_studies_search_only_the_learning_rate(plans):
    studies = [plan.tuned for plan in plans if plan.tuned.trials]
    assert len(studies) == 2
    for study in studies:
        tasks = search_tasks(study, tune_options(study.tables))
        assert {key for task in tasks for key in task.ranges} <= {
            "optimizer.lr",
            "algorithm.every",
        }


@pytest.mark.parametrize(("epochs", "lines"), [(3, 1), (2, 0)])
@pytest.mark.slow
def test_report_compares_accuracy_only_after_the_shipped_training(
    epochs, lines, tmp_path, monkeypatch
):
    path = tmp_path / "dasgd-paper.toml"
    text = shipped.studies()[path.stem].read_text().replace("epochs = 1", "epochs = 3")
    path.write_text(text.replace("fashion-mnist", "digits"))
    monkeypatch.setattr(shipped, "studies", lambda: {path.stem: path})
    changes = {"study.ranks": [1, 16], "study.repeats": 1}
    study = db.read_study(path, changes | {"study.budget.epochs": epochs})
    trials = tuple(t for t in study.trials if t.algorithm.settings["every"])
    study = structs.replace(study, trials=trials)
    text = " ".join(str(db.simulate(study, results=tmp_path, progress=False)).split())
    assert text.count("paper: staleness eventually does not matter, here: ") == lines
    assert text.count("points on 1 seed (not tested: only 1") == lines

"""The papers' claims: their verdicts, their studies, and their lines in reports."""

from math import inf

import pytest
from msgspec import structs

import dsgd_bench as db
from dsgd_bench.analysis.claims.catalog import Claim, read_catalog
from dsgd_bench.analysis.claims.observations import (
    ConvergenceRun,
    Observation,
    labels_of,
    select,
    with_changes,
)
from dsgd_bench.analysis.claims.verdicts import MIN_STEPS, decide, overall_verdict
from dsgd_bench.config import shipped
from dsgd_bench.config.identity import trial_id
from dsgd_bench.tools.papers import convergence_runs, experiments
from dsgd_bench.tools.sample_factors.workload import global_batch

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
    ],
)
def test_a_better_result_meets_only_a_bound_and_an_opposite_one_nothing(
    quantity, published, here, as_measurement, as_bound
):
    own = {
        "accuracy": by_seed(70 + here),
        "epoch": by_seed(1 / here if quantity == "speedup" else here),
    }
    claim = quantity, published, own, {"accuracy": by_seed(70), "epoch": by_seed(1)}
    assert outcome_of(*claim).verdict == as_measurement
    assert outcome_of(*claim, wording="or better").verdict == as_bound


@pytest.mark.parametrize(
    ("quantity", "published", "wording", "here", "reason"),
    [
        ("speedup", 3, "", 4.2, "over a third larger than the paper's"),
        ("speedup", 3, "", 2, "over a quarter smaller than the paper's"),
        (
            "speedup",
            10,
            "orders of magnitude",
            2,
            "over a quarter smaller than 10, which we take the paper to mean",
        ),
        ("speedup", 1, "faster", 0.9, "no faster than the baseline"),
        ("speedup", 0.9, "", 1.1, "faster than the baseline"),
        ("slowdown", 1, "robust", 9, "over 50 % slower than without the straggler"),
        ("slowdown", 8, "", 6, "over a fifth smaller than the paper's"),
        ("accuracy", 0, "similar", -0.7, "over 0.5 points below the baseline's"),
        ("accuracy", -0.1, "", 2, "over 1 point above the paper's"),
    ],
)
def test_a_reason_says_in_words_what_a_value_misses(
    quantity, published, wording, here, reason
):
    own = {
        "accuracy": by_seed(70 + here),
        "epoch": by_seed(1 / here if quantity == "speedup" else here),
    }
    other = {"accuracy": by_seed(70), "epoch": by_seed(1)}
    assert outcome_of(quantity, published, own, other, "", wording).reason == reason


def test_reasons_for_rates_and_intervals_are_in_words_too():
    stale, fresh = (
        converging(lambda t: 4**1.2 / t**2, 4),
        converging(lambda t: 1 / t**2),
    )
    outcome = outcome_of("mean staleness exponent", 1, stale, fresh)
    assert outcome.reason == "over 0.1 above the paper's bound"
    outcome = outcome_of("noise term", 1, stale, fresh, wording="the rate of SGD")
    assert outcome.reason == "over 50 % larger than the baseline's"
    own, other = {"epoch": by_seed(1, 1, 1)}, {"epoch": by_seed(1, 4, 16)}
    outcome = outcome_of("speedup", 4, own, other)
    assert outcome.reason == "the interval includes results no faster than the baseline"


def test_divergence_refutes_a_claim():
    own = {"diverged": True, "steps": 1000}
    outcome = outcome_of("accuracy", 0, own, {"accuracy": by_seed(70, 80, 90)})
    assert (outcome.verdict, outcome.reason) == ("not reproduced", "diverged")


def converging(law, mean=1, largest=1, length=10**6):
    """Return the results of a run that needs `law(target)` gradients."""
    gradients = {target: law(target) for target in (0.04, 0.02, 0.01)}
    return {"convergence": {0: ConvergenceRun(gradients, length, mean, largest)}}


@pytest.mark.parametrize(
    ("quantity", "law", "value", "verdict"),
    [
        ("mean staleness exponent", lambda t: 16 / t**2, 2, "not reproduced"),
        ("mean staleness exponent", lambda t: 4**1.2 / t**2, 1.2, "partly"),
        ("max staleness exponent", lambda t: 4 / t**2, 0.5, "reproduced"),
        ("max staleness exponent", lambda t: 0.5 / t**2, -0.25, "reproduced"),
        ("target exponent", lambda t: 7 / t**1.5, 1.5, "not reproduced"),
        ("noise term", lambda t: 1 / t**2 + 90 / t, 1, "reproduced"),
        ("noise term", lambda t: 2 / t**2, 2, "not reproduced"),
    ],
)
def test_rates_of_known_laws_against_a_bound_of_one(quantity, law, value, verdict):
    stale, fresh = converging(law, mean=4, largest=16), converging(lambda t: 1 / t**2)
    outcome = outcome_of(quantity, 1, stale, fresh)
    assert outcome.value.value == pytest.approx(value)
    assert outcome.verdict == verdict


@pytest.mark.parametrize(
    ("length", "verdict"), [(200, "not tested"), (1600, "not reproduced")]
)
def test_a_missed_target_can_refute_a_bound_but_never_meet_it(length, verdict):
    missed, fresh = converging(lambda _: inf, 4, 4, length), converging(lambda _: 100)
    assert outcome_of("mean staleness exponent", 1, missed, fresh).verdict == verdict
    for quantity in ("mean staleness exponent", "noise term"):
        assert outcome_of(quantity, 1, fresh, missed).verdict == "not tested"
    assert outcome_of("target exponent", 2, missed, fresh).verdict == "not tested"


@pytest.mark.parametrize(
    ("baseline", "verdict"),
    [(86.6, "reproduced"), (86.4, "not tested"), (87.6, "not tested")],
)
def test_accuracy_needs_a_baseline_that_keeps_its_own(baseline, verdict):
    runs = [
        Observation(OWN | {"workers": 32}, accuracy=by_seed(baseline)),
        Observation(OTHER | {"workers": 32}, accuracy=by_seed(baseline)),
        Observation(OTHER | {"workers": 16}, accuracy=by_seed(baseline)),
        Observation(OTHER | {"workers": 8}, accuracy=by_seed(87)),
    ]
    outcome = decide(Claim("", "accuracy", 0, "", runs[0].labels, OTHER), runs)
    assert outcome.verdict == verdict
    assert ("on 8 workers" in outcome.reason) == (verdict == "not tested")


@pytest.mark.parametrize(("here", "verdict"), [(4, "partly"), (0.5, "not reproduced")])
def test_a_setup_chosen_afterwards_is_disclosed_and_at_best_partly(here, verdict):
    claim = Claim("", "speedup", 4, "", OWN, OTHER, chosen="the pattern")
    runs = [Observation(OWN, by_seed(1)), Observation(OTHER, by_seed(here))]
    outcome = decide(claim, runs)
    assert outcome.verdict == verdict
    assert outcome.reason.endswith("we chose the pattern after seeing results")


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


@pytest.mark.parametrize("key", ["adpsgd", "sgp", "odsgd"])  # DASGD claims no accuracy
def test_each_judged_speedup_has_the_accuracy_of_its_configuration(key):
    paper = read_catalog().papers[key]

    def configuration(claim):
        return {key: value for key, value in claim.of.items() if key != "network"}

    judged = [claim for claim in paper.claims if not claim.unjudged]
    trained = [configuration(claim) for claim in judged if claim.quantity == "accuracy"]
    timed = [configuration(claim) for claim in judged if claim.quantity == "speedup"]
    assert timed
    assert all(each in trained for each in timed)


@pytest.fixture(scope="module")
def plans():
    return experiments.plan_studies(PAPERS, quick=False)


def configurations(plans, timed):
    """Return an empty observation of each configuration that is timed, or trained."""
    found = {}
    for plan in plans:
        trained = [t for t in plan.simulated.trials if trial_id(t) in plan.trained]
        for trial in plan.simulated.trials if timed else trained:
            found[plan.simulated.name, trial_id(trial)] = trial
    return [
        Observation(labels_of(study, trial))
        for (study, _), trial in found.items()
        if not trial.repeat
    ]


@pytest.mark.slow
def test_every_claim_selects_one_configuration_on_each_side_and_every_line_some(plans):
    known = {timed: configurations(plans, timed) for timed in (True, False)}
    for condition in convergence_runs.CONDITIONS:
        known[False] += map(Observation, condition.list_labels())
    for paper in PAPERS:
        for claim in paper.claims:
            for changes in ({}, claim.against, claim.strongest):
                labels = with_changes(claim.of, changes)
                count = len(select(known[claim.is_about_time], labels))
                assert count == 1, labels
        for timed, observations in known.items():
            for labels in structs.replace(paper, claims=[]).selections(timed=timed):
                assert select(observations, labels), labels


@pytest.mark.slow
def test_image_experiments_have_batch_norm_and_enough_steps(plans):
    trials = [
        trial
        for plan in plans
        for trial in plan.simulated.trials
        if trial_id(trial) in plan.trained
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
def test_adpsgd_averages_once_per_gradient_with_one_congested_node(tmp_path):
    changes = {"problem.data": "generated", "problem.samples": 8192}
    changes |= {"study.budget.epochs": 5, "study.repeats": 1}
    study = db.read_study("papers-adpsgd-shared", changes)
    wanted = "adpsgd-bipartite", "one node congested"
    trials = [t for t in study.trials if (t.algorithm.kind, t.network.name) == wanted]
    study = structs.replace(study, trials=tuple(trials))
    (trace,) = db.simulate(study, results=tmp_path, progress=False).traces.values()
    assert trace["exchanges"].sum() >= trace["steps_done"].sum()


@pytest.mark.parametrize(("epochs", "lines"), [(3, 1), (2, 0)])
@pytest.mark.slow
def test_report_compares_accuracy_only_after_the_shipped_training(
    epochs, lines, tmp_path, monkeypatch
):
    path = tmp_path / "papers-odsgd.toml"
    text = shipped.studies()[path.stem].read_text().replace("epochs = 60", "epochs = 3")
    text = text.replace("ranks = 13", "ranks = 3").replace("batch = 128", "batch = 16")
    path.write_text(text.replace("fashion-mnist", "digits"))
    monkeypatch.setattr(shipped, "studies", lambda: {path.stem: path})
    study = db.read_study(path, {"study.repeats": 1, "study.budget.epochs": epochs})
    trials = tuple(t for t in study.trials if t.algorithm.kind in ("ssgd", "odsgd"))
    study = structs.replace(study, trials=trials)
    text = " ".join(str(db.simulate(study, results=tmp_path, progress=False)).split())
    assert text.count("paper: similar or slightly better, here: ") == lines
    assert text.count("points on 1 seed (not tested: only 1") == lines

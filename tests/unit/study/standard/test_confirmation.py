"""The benchmark's advice against simulations of what a user could do instead."""

import random

import pytest

import dsgd_bench as db
from dsgd_bench.analysis.standard.hours import law
from dsgd_bench.analysis.standard.hours.prediction import predict_hours
from dsgd_bench.config.standard.benchmark_forms import FORMS
from dsgd_bench.trace import trials

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_shuffling")]

TWO_SLOW_NODES = {
    "study.nodes": 2,
    "network.inter_node.bandwidth": 1e9,
    "network.update.rate": 100e9,
    "slowdown.kind": "none",
}


def simulate(folder, changes):
    fixed = {"study.repeats": 1, "network.preset": "ethernet-10"}
    study = db.read_study(
        "standard", [f"{k}={v}" for k, v in (fixed | changes).items()]
    )
    return db.simulate(study, results=folder, progress=False).report.studies[0]


def rank_rows(report):
    return {row["row"]: row for row in report.verdicts[-1].record()["ranking"]}


def test_the_leader_and_all_reduce_run_at_their_best_accumulation(tmp_path):
    changes = TWO_SLOW_NODES | {"algorithm.kind": "allreduce,sgp"}
    rows = rank_rows(simulate(tmp_path, changes))
    keys = "accumulation", "derived", "samples_per_second", "unseen_gradients", "spread"
    expected = {"allreduce": [83, 0, 662.49, 0.5, 0], "sgp": [10, 0, 718.23, 0.5, 0.5]}
    for row, values in expected.items():
        assert [float(rows[row][x]) for x in keys] == pytest.approx(values, rel=1e-3)
    assert rows["allreduce"]["hours_to_target"] == pytest.approx(20.69, abs=0.01)

    stored = trials.find(tmp_path)
    rows = rank_rows(simulate(tmp_path, changes | {"benchmark.max_batch": 256}))
    assert (rows["sgp"]["accumulation"], rows["sgp"]["derived"]) == (4, True)
    assert trials.find(tmp_path) == stored


def test_a_form_that_was_omitted_for_its_traffic_is_confirmed(tmp_path):
    slower = {"algorithm.kind": "allreduce", "network.inter_node.bandwidth": 2e8}
    row = rank_rows(simulate(tmp_path, TWO_SLOW_NODES | slower))["allreduce"]
    transfer = 32 * 25_557_032 / 2e8
    best = (transfer * 47_000 / (0.0872 * 64)) ** 0.5
    assert (row["accumulation"], row["derived"]) == (
        pytest.approx(best, rel=0.1),
        False,
    )


def test_a_size_at_which_nothing_has_run_gets_a_derived_verdict(tmp_path):
    changes = {"algorithm.kind": "osgp", "network.inter_node.bandwidth": 2e8}
    simulate(tmp_path, TWO_SLOW_NODES | changes | {"study.nodes": [1, 2]})
    report = db.load(tmp_path / "standard").report
    report.write(tmp_path / "standard")
    assert rank_rows(report.studies[0])["sgp"]["derived"]


@pytest.mark.parametrize("per_node", [1, 4])
def test_one_node_needs_the_same_hours_whether_derived_or_simulated(tmp_path, per_node):
    changes = TWO_SLOW_NODES | {
        "algorithm.kind": "allreduce-bucketed",
        "benchmark.size": "large",
        "network.inter_node.bandwidth": 100e9,
        "network.ranks_per_node": per_node,
    }
    derived, simulated = (
        rank_rows(simulate(tmp_path, changes | {"study.nodes": nodes}))["one node"]
        for nodes in (2, [1, 2])
    )
    assert derived["form"] != simulated["form"]
    assert derived["hours_to_target"] == pytest.approx(
        simulated["hours_to_target"], rel=0.03
    )


def draw_cluster(rng):
    per_node = rng.choice([1, 1, 2, 4])
    return {
        "benchmark.size": rng.choice(["medium", "large"]),
        "study.nodes": rng.randint(2, 12 // per_node),
        "network.ranks_per_node": per_node,
        "network.inter_node.bandwidth": round(10 ** rng.uniform(8.7, 11.3)),
        "slowdown.kind": rng.choice(["none", "constant", "heavy-tailed"]),
    }


def list_hours(report):
    """Yield the hours of each trial by the law alone, with DASGD's cautious weight."""
    for config in report.configs:
        found, trial = predict_hours(config.group), config.group.first.trial
        batch = (
            trial.factors["problem.batch"] * trial.ranks_per_worker * trial.accumulation
        )
        if found.hours and batch * trial.workers <= report.target.batch_limit:
            weights = (
                law.CAUTIOUS_CALIBRATION
                if trial.algorithm == "dasgd"
                else law.CALIBRATION
            )
            share = batch / report.target.critical_batch
            factor = law.evaluate_law(
                weights, trial.workers, found.unseen, found.spread, share
            )
            hours = found.hours.value * factor.value / found.factor.value
            yield hours, trial.label, trial.workers, trial.accumulation


def challenge(folder, cluster, rng):
    """Return the advice, and the best of other forms, accumulations and one node."""
    condition = cluster["slowdown.kind"]
    both = ",".join(dict.fromkeys(["none", condition]))
    report = simulate(folder / "advice", cluster | {"slowdown.kind": both})
    rows, rivals = rank_rows(report), []
    advice = rows[report.verdicts[-1].record()["row"]]
    attempts = {form.row: {"algorithm.kind": form.row} for form in FORMS}
    alone = {"study.nodes": 1, "algorithm.kind": "allreduce-bucketed"}
    alone["slowdown.kind"] = "none" if condition == "constant" else condition
    for row, changes in [*attempts.items(), ("one node", alone)]:
        middle = rows.get(row, advice)["accumulation"]
        factors = rng.uniform(0.4, 1), rng.uniform(1, 2.5)
        counts = {
            "compute.accumulation": sorted({max(round(middle * x), 2) for x in factors})
        }
        rivals += list_hours(simulate(folder / row, cluster | changes | counts))
    return advice, min(rivals)


@pytest.mark.exhaustive
@pytest.mark.parametrize("seed", [1, 2, 3, 4, 6, 7])
def test_no_other_choice_beats_the_advice(tmp_path, seed):
    rng = random.Random(seed)
    cluster = draw_cluster(rng)
    advice, rival = challenge(tmp_path, cluster, rng)
    assert advice["hours_to_target"] <= 1.15 * rival[0], (cluster, advice, rival)

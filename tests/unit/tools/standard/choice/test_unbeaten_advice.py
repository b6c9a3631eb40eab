"""The benchmark's advice against simulations of what a user could do instead."""

from collections.abc import Mapping
from dataclasses import replace
from itertools import count
from typing import NamedTuple

import pytest
from msgspec import structs

import dsgd_bench as db
from dsgd_bench.algorithms import BALANCED
from dsgd_bench.analysis.aggregation import RunGroup
from dsgd_bench.config.standard.benchmark_forms import FORMS
from dsgd_bench.tools.standard.advice.deployment import Remedy, Scope
from dsgd_bench.tools.standard.advice.rows import find_form
from dsgd_bench.tools.standard.choice import confirmation
from dsgd_bench.tools.standard.hours import law
from dsgd_bench.tools.standard.hours.cluster_state import find_state
from dsgd_bench.tools.standard.hours.derivation import fit_curve
from dsgd_bench.tools.standard.hours.prediction import compute_hours, predict_hours
from dsgd_bench.trial import gradient_time

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_shuffling")]


class Cluster(NamedTuple):
    """`slow` and `links` give the factors of faulty nodes."""

    nodes: int
    gbit: float
    per_node: int = 1
    condition: str = "none"
    size: str = "medium"
    slow: Mapping = {}
    links: Mapping = {}
    settings: Mapping = {}

    def without(self, nodes):
        kept = [node for node in range(self.nodes) if node not in nodes]
        slow, links = (
            {kept.index(node): x for node, x in factors.items() if node in kept}
            for factors in (self.slow, self.links)
        )
        is_avoided = self.condition == "constant" and 0 in nodes
        condition = "none" if is_avoided else self.condition
        return self._replace(
            nodes=len(kept), slow=slow, links=links, condition=condition
        )


FIXED = "compute.fixed_fraction"

CLUSTERS = {
    "fast links": Cluster(5, 100),
    "slow links": Cluster(4, 1),
    "large model": Cluster(3, 25, size="large"),
    "injected straggler": Cluster(4, 10, condition="constant"),
    "heavy tail": Cluster(3, 10, condition="heavy-tailed"),
    "heavy tail on nodes of four ranks": Cluster(2, 50, 4, condition="heavy-tailed"),
    "nodes of two ranks": Cluster(3, 5, 2),
    "slow host": Cluster(4, 25, slow={2: 2.0}),
    "slow host on slow links": Cluster(5, 3, slow={1: 3.0}),
    "slow host of two ranks": Cluster(3, 25, 2, slow={1: 2.0}),
    "slow host and straggler": Cluster(5, 25, condition="constant", slow={3: 2.0}),
    "mixed speeds": Cluster(6, 25, slow={0: 1.3, 2: 1.3, 3: 2.5, 5: 4.0}),
    "slow link": Cluster(6, 10, links={2: 10.0}),
    "halved link": Cluster(5, 5, links={0: 2.0}),
    "slow link and slow host": Cluster(6, 25, slow={1: 1.5}, links={4: 20.0}),
    "fixed cost": Cluster(4, 100, slow={1: 3.0}, settings={FIXED: 0.5}),
    "fixed cost and straggler": Cluster(
        4, 25, condition="constant", settings={FIXED: 0.2}
    ),
    "high latency": Cluster(4, 25, settings={"network.inter_node.latency": 0.02}),
    "staged GPUs": Cluster(
        4,
        200,
        size="large",
        settings={"network.preset": "nvlink-infiniband", "network.rails": 1},
    ),
}


@pytest.fixture
def simulate(tmp_path, monkeypatch):
    numbers, for_rank = count(), gradient_time.for_rank

    def simulate(cluster, changes):
        def slow_down(spec, *, seed, rank):
            seconds = spec.seconds * cluster.slow.get(rank // cluster.per_node, 1.0)
            return for_rank(
                structs.replace(spec, seconds=seconds), seed=seed, rank=rank
            )

        monkeypatch.setattr(gradient_time, "for_rank", slow_down)
        rate = 1e9 * cluster.gbit
        settings = {
            "study.repeats": 1,
            "study.nodes": cluster.nodes,
            "benchmark.size": cluster.size,
            "slowdown.kind": cluster.condition,
            "network.preset": "ethernet-10",
            "network.ranks_per_node": cluster.per_node,
            "network.inter_node.bandwidth": rate,
        }
        if cluster.links:
            lines = [f"0,{node},{rate / x}" for node, x in cluster.links.items()]
            settings["network.rates"] = lines
        options = [
            f"{key}={value}"
            for key, value in {**settings, **cluster.settings, **changes}.items()
        ]
        study, folder = (
            db.read_study("standard", options),
            tmp_path / str(next(numbers)),
        )
        return db.simulate(study, results=folder, progress=False).report.studies[0]

    return simulate


def select(forms, accumulations):
    """Return the settings that run exactly these forms."""
    tables = []
    for form in forms:
        keys = "".join(f", {key}={value!r}" for key, value in form.settings.items())
        tables.append(f'{{kind="{form.kind}"{keys}}}')
    return {
        "algorithm": f"[{', '.join(tables)}]",
        "compute.accumulation": sorted(set(accumulations)),
        "exclude": [],
    }


def list_hours(report):
    """Yield each trial's hours by the law alone, with a cautious weight of delay.

    A 16-bit trial has the staleness of the same trial with 32 bits.
    """
    target, results = report.target, {}
    for config in report.configs:
        trial = config.group.first.trial
        results[find_form(trial).key, trial.accumulation] = (
            trial,
            predict_hours(config.group),
        )
    for trial, found in results.values():
        form = find_form(trial)
        _, marked = results.get(
            (form.at_full_width().key, trial.accumulation), (trial, found)
        )
        batch = (
            trial.factors["problem.batch"] * trial.ranks_per_worker * trial.accumulation
        )
        if not marked.hours or batch * trial.workers > target.batch_limit:
            continue
        unseen, weights = marked.unseen, law.CALIBRATION
        if form.row == "dasgd":
            weights = law.CAUTIOUS_CALIBRATION
        if form.row == "odsgd" and not target.uses_adam:
            unseen, weights = unseen + trial.workers, law.CAUTIOUS_CALIBRATION
        share = batch / target.critical_batch
        factor = law.evaluate_law(weights, trial.workers, unseen, marked.spread, share)
        hours = compute_hours(target, factor, found.samples_per_second)
        yield hours.value, trial.label, trial.workers, trial.accumulation


def list_rivals(simulate, cluster, standing):
    """Yield the hours of other forms, widths, accumulations and sets of nodes."""
    best = {entry.row: entry.accumulation for entry in standing.ranked}
    faults = cluster.slow | cluster.links
    exclusions = [
        {x for x in faults if faults[x] >= limit} for limit in {*faults.values()}
    ]
    if cluster.condition == "constant":
        exclusions.append({0, *faults})
    for nodes in set(), *exclusions:
        for row in dict.fromkeys(form.row for form in FORMS):
            forms = [form for form in FORMS if form.row == row]
            forms += [form.halved() for form in forms]
            middle = best.get(row, 1)
            counts = max(round(0.6 * middle), 1), round(1.7 * middle)
            yield from list_hours(
                simulate(cluster.without(nodes), select(forms, counts))
            )
    healthy = max({*range(cluster.nodes)} - {*faults})
    alone = cluster.without({*range(cluster.nodes)} - {healthy})
    yield from list_hours(simulate(alone, select(FORMS[:1], [1, 4])))


def measure_rate(simulate, cluster, entry):
    """Return the samples per second of a run of an entry, with its remedy."""
    nodes = {rank // cluster.per_node for rank in entry.deployment.excluded_ranks}
    if entry.deployment.scope is Scope.WITHOUT_STRAGGLER:
        nodes.add(0)
    if entry.deployment.remedy is Remedy.REPLACE:
        cluster = cluster._replace(slow={}, links={})
    changes = select([entry.form], [entry.accumulation])
    if cluster.condition == "heavy-tailed":
        changes["study.repeats"] = 3
    if entry.form.kind == BALANCED:  # it takes some steps to notice a mild straggler
        changes["study.budget.steps"] = 36
    report = simulate(cluster.without(nodes), changes)
    wanted = entry.accumulation, entry.ranks_per_worker
    (entries,) = report.grid.entries.values()
    (rate,) = (
        x.rate for x in entries if (x.accumulation, x.ranks_per_worker) == wanted
    )
    return rate


def check_advice(simulate, cluster):
    """Check the derived rates against runs, and return the standing."""
    conditions = ",".join(dict.fromkeys(["none", cluster.condition]))
    advice = simulate(cluster, {"slowdown.kind": conditions}).advice
    *_, standing = advice.standings.values()
    entries = [entry for entry in standing.ranked if not entry.is_alone]
    if cluster.slow or cluster.links:
        cost = advice.fault_costs[standing.situation]
        entries += cost.as_it_is
        # One node has no form of its own to run; `list_rivals` measures it.
        entries += [entry for entry in cost.remedies.values() if not entry.is_alone]
    derived = {
        (x.form.title, x.global_batch, x.deployment.remedy): x
        for x in entries
        if x.is_derived
    }
    ratios = {
        key: x.rate / measure_rate(simulate, cluster, x) for key, x in derived.items()
    }
    assert ratios == pytest.approx(dict.fromkeys(ratios, 1.0), abs=0.1)
    return standing


@pytest.fixture(autouse=True)
def confirm_only_whole_benchmarks(monkeypatch):
    """A rival runs at the given accumulations, and needs no further trials."""
    plan = confirmation.plan_confirmations

    def plan_if_whole(planned, places):
        return plan(planned, places) if places.study_folder.parent.name == "0" else []

    monkeypatch.setattr(confirmation, "plan_confirmations", plan_if_whole)


def test_the_remedies_for_a_slow_host_have_their_derived_rates(simulate):
    standing = check_advice(simulate, Cluster(3, 100, slow={1: 2.0}))
    (baseline,) = (entry for entry in standing.ranked if entry.row == "allreduce")
    assert (baseline.form.kind, baseline.is_derived) == (BALANCED, False)


@pytest.mark.parametrize(
    ("gbit", "per_node"), [(3, 1), (100, 1), (3, 2)], ids=["slow", "fast", "groups"]
)
def test_a_slow_host_does_not_distort_a_timed_gradient(simulate, gbit, per_node):
    """The analysis must find the emulated time without being told it."""
    cluster = Cluster(3, gbit, per_node, slow={1: 3.0})
    kinds = "adpsgd-shared,adpsgd,dasgd,osgp"
    report = simulate(cluster, {"algorithm.kind": kinds, "benchmark.max_batch": 192})
    (diagnosis,) = report.diagnoses.values()
    state = find_state(diagnosis, diagnosis.findings)
    for run in report.finished_runs:
        settings = run.trial.factors
        timed = replace(run.trial, factors={**settings, "compute.seconds": 0.0})
        model = fit_curve(RunGroup((replace(run, trial=timed),)), state).model
        expected = pytest.approx(settings["compute.seconds"], rel=0.03)
        assert model.gradient == expected, timed.label


@pytest.mark.exhaustive
@pytest.mark.timeout(900)  # a cluster takes up to some CPU-minutes
@pytest.mark.parametrize("name", CLUSTERS)
def test_no_other_choice_beats_the_advice(simulate, name):
    standing = check_advice(simulate, CLUSTERS[name])
    rival = min(list_rivals(simulate, CLUSTERS[name], standing))
    assert standing.leaders[0].cost.value <= 1.15 * rival[0], rival

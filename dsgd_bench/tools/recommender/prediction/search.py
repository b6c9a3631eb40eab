"""Best-first search over nodes, layouts, settings and batches.

Closed-form estimates order the plans. The most promising one is simulated, and corrects
the estimates of similar plans, until none of them promises a gain.

The search always picks the fastest nodes, and also tries leaving out the slow ones. The
batch ranges from 2,048 tokens per GPU to four times the critical batch size.
"""

import math
from collections.abc import Sequence
from dataclasses import replace

import numpy as np

from dsgd_bench.errors import ConfigError
from dsgd_bench.report.warnings.short_runs import MIN_PERIODS
from dsgd_bench.tools.recommender.prediction.cluster import Cluster
from dsgd_bench.tools.recommender.prediction.estimate import Estimator, StepTimeEstimate
from dsgd_bench.tools.recommender.prediction.law_factor import predict_factor
from dsgd_bench.tools.recommender.prediction.options import Option
from dsgd_bench.tools.recommender.prediction.plan import Plan, PlanMethod
from dsgd_bench.tools.recommender.prediction.prediction import (
    Prediction,
    assess,
    cautious_factor,
)
from dsgd_bench.tools.recommender.prediction.step_time import Timer
from dsgd_bench.tools.sample_factors.evidence import Evidence
from dsgd_bench.tools.sample_factors.factor import Factor, Source, Unknown

MAX_TIMINGS = 6
"""Most plans that one search simulates."""

MIN_GAIN = 1.01
"""Speedup that a plan must promise to be simulated."""

SHORT_RUN_PENALTY = 1e6
"""Factor on the cost of a run with too few exchanges to have a sample factor."""


def _search_factor(method: PlanMethod, factor: Factor | Unknown) -> float:
    """Return the sample factor by which the plans of one algorithm are compared.

    As in the benchmark, the cautious weight of delay decides only between algorithms.
    """
    if isinstance(factor, Factor):
        factor = replace(factor, cautious=None)
    return cautious_factor(method, factor)


def _search_cost(prediction: Prediction) -> float:
    return prediction.pace() * _search_factor(prediction.plan.method, prediction.factor)


class _Branch:
    """The batches of one option that are still to be simulated."""

    def __init__(
        self, cluster: Cluster, option: Option, estimate: StepTimeEstimate
    ) -> None:
        method, layout = option.method, option.method.layout
        self.method, self.estimate = method, estimate
        self.family = (
            layout.is_sharded,
            method.overlaps,
            cluster.nodes(layout) > 1,
            cluster.slow_groups(layout),
        )
        factor = option.factor
        self._follows_law = isinstance(factor, Factor) and factor.source is Source.LAW
        self._factors = np.full(len(estimate.steps), _search_factor(method, factor))
        self._weights = estimate.steps.copy()
        steps = estimate.steps * (cluster.length.tokens or math.inf)
        if not method.is_all_reduce:
            is_short = steps < MIN_PERIODS * option.traffic.period
            self._weights[is_short] *= SHORT_RUN_PENALTY
        self.correct(1.0)

    def correct(self, correction: float) -> None:
        """Find the best batch if communication takes `correction` times as long."""
        self._correction = correction
        self._seconds = self.estimate.seconds(correction)
        costs = self._seconds * self._weights * self._factors
        self.index = int(costs.argmin())
        self.cost = float(costs[self.index])

    def adopt_markers(self, timed: Prediction) -> None:
        """Estimate each batch's sample factor from the markers of a similar plan.

        A shorter step never mixes better. A longer one skips fewer exchanges.
        """
        method, marked, other = self.method, timed.state.marked, timed.plan.method
        is_similar = self._follows_law and method.candidate == other.candidate
        if not (is_similar and marked and timed.is_ranked):
            return
        workers = other.setup.workers, method.setup.workers
        regime = timed.state.regime
        least = min(1.0, regime.period * regime.exchanges_per_gradient)
        for index, batch in enumerate(self.estimate.batches):
            gain = min(1.0, max(least, timed.plan.batch.tokens / batch.tokens))
            scaled = marked.scaled(*workers, gain)
            if factor := predict_factor(Plan(method, batch), scaled, timed.length):
                self._factors[index] = _search_factor(method, factor)

    def close(self, prediction: Prediction) -> float:
        """Remove the simulated batch; return the correction that its time suggests."""
        seconds, index = prediction.state.step_seconds, self.index
        self._weights[index] = np.inf
        if not prediction.is_ranked:  # smaller batches leave even less time to exchange
            self._weights[:index] = np.inf
        if not self.estimate.transfer or (
            1 / MIN_GAIN < seconds / self._seconds[index] < MIN_GAIN
        ):
            return self._correction
        return self.estimate.correction(index, seconds)


class PlanSearch:
    """Searches options for their best plan on one cluster."""

    def __init__(self, cluster: Cluster, evidence: Evidence, timer: Timer) -> None:
        self.cluster, self._evidence, self._timer = cluster, evidence, timer
        self._estimator = Estimator(cluster)

    def best(
        self,
        options: Sequence[Option],
        to_beat: float = math.inf,
        timings: int = MAX_TIMINGS,
    ) -> Prediction | None:
        """Return the plan of the lowest cost, preferably with a sample factor.

        Only plans that promise a cost below `to_beat` are simulated.

        Raises
        ------
        ConfigError
            If the simulator rejects all that are tried.
        """
        cluster, estimate = self.cluster, self._estimator.estimate
        branches = [_Branch(cluster, o, estimate(o.method, o.traffic)) for o in options]
        found: list[Prediction] = []
        while branches and len(found) < timings:
            branch = min(branches, key=lambda each: each.cost)
            if MIN_GAIN * branch.cost >= to_beat:
                break
            plan = Plan(branch.method, branch.estimate.batches[branch.index])
            try:
                found.append(self.predict(plan))
            except ConfigError:
                branches.remove(branch)
                if not branches and not found:
                    raise
                continue
            if found[-1].is_ranked:
                to_beat = min(to_beat, _search_cost(found[-1]))
            correction = branch.close(found[-1])
            for each in branches:
                if each.family == branch.family:
                    each.adopt_markers(found[-1])
                    each.correct(correction)
        return min(
            found, key=lambda p: (not p.is_ranked, _search_cost(p)), default=None
        )

    def predict(self, plan: Plan) -> Prediction:
        """Simulate one plan, and look up its sample factor."""
        state = self._timer.time(self.cluster, plan)
        return assess(plan, state, self._evidence, self.cluster.length)

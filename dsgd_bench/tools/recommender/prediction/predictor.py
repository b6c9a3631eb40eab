"""The best plans of the baseline and of all algorithms, under any conditions."""

import math
from collections.abc import Container, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cached_property

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.analysis.comparison import REFERENCE
from dsgd_bench.analysis.stats.medians import Interval
from dsgd_bench.errors import ConfigError
from dsgd_bench.tools.recommender.conditions import Conditions
from dsgd_bench.tools.recommender.prediction import candidates, layout
from dsgd_bench.tools.recommender.prediction.candidates import AlgorithmChoice
from dsgd_bench.tools.recommender.prediction.cluster import Cluster
from dsgd_bench.tools.recommender.prediction.options import Option, Options
from dsgd_bench.tools.recommender.prediction.prediction import (
    Prediction,
    cautious_factor,
    expected_factor,
    is_benchmark_row,
    is_from_formula,
)
from dsgd_bench.tools.recommender.prediction.search import PlanSearch
from dsgd_bench.tools.recommender.prediction.step_time import Timer
from dsgd_bench.tools.sample_factors.evidence import Evidence
from dsgd_bench.tools.sample_factors.factor import Factor, Unknown


@dataclass(frozen=True)
class Forecast:
    """The predictions under one set of conditions.

    Attributes
    ----------
    baseline : Prediction
        The fastest plan in plain PyTorch.
    predictions : tuple of Prediction
        The best plans of the other algorithms, in descending order of preference.
    other_baselines : tuple of Prediction
        Plain PyTorch on all nodes and on the fewest, unless that is the `baseline`.
    rejected : dict
        The reason for each algorithm that cannot run, by label.
    """

    cluster: Cluster
    baseline: Prediction
    predictions: tuple[Prediction, ...]
    other_baselines: tuple[Prediction, ...] = ()
    rejected: dict[str, str] = field(default_factory=dict)

    @property
    def conditions(self) -> Conditions:
        """The machine and the workload."""
        return self.cluster.conditions

    def speedup(self, prediction: Prediction) -> Interval | None:
        """Return the speedup over the baseline; None without a sample factor."""
        return prediction.speedup(self.baseline)

    def gain(self, prediction: Prediction) -> float:
        """Return the expected speedup; 0 without a sample factor."""
        speedup = self.speedup(prediction)
        return speedup.value if speedup else 0.0

    def is_faster(self, prediction: Prediction) -> bool:
        """Return whether a plan's whole interval is faster than the baseline.

        For a row of the standard benchmark, its cautious time decides instead.
        """
        if is_benchmark_row(prediction.plan.method, prediction.factor):
            return prediction.cost < self.baseline.cost
        speedup = self.speedup(prediction)
        return speedup is not None and speedup.low > 1

    @property
    def runnable(self) -> list[Prediction]:
        """The `predictions` that a training script can run."""
        return [p for p in self.predictions if not p.plan.method.why_only_in_studies]

    @property
    def advisable(self) -> list[Prediction]:
        """The `runnable` plans, without the rivals that lack the formula's lead."""
        balanced = [p for p in self.runnable if p.plan.method.balances]
        limit = min(p.expected_cost for p in (self.baseline, *balanced))
        return [
            p for p in self.runnable if p.cost < limit or not is_from_formula(p.factor)
        ]

    @property
    def leader(self) -> Prediction:
        """The fastest plan that is shown to beat the baseline, or else the baseline."""
        contenders = (p for p in self.advisable if p.cost < self.baseline.cost)
        shown_faster = _by_preference(filter(self.is_faster, contenders))
        return shown_faster[0] if shown_faster else self.baseline

    @cached_property
    def recommended(self) -> Prediction:
        """The `leader`, unless another plan beats it throughout its interval."""
        best, plans = self.leader, self.advisable
        while better := [p for p in plans if p.dominates(best, self.baseline)]:
            best = _by_preference(better)[0]
        return best

    @property
    def winner(self) -> Prediction | None:
        """The recommended plan, unless that is the baseline."""
        return None if self.recommended is self.baseline else self.recommended

    @property
    def fastest(self) -> Prediction:
        """The plan with the shortest expected time, however uncertain that is."""
        return max((self.recommended, *self.runnable), key=self.gain)

    @property
    def answer(self) -> str:
        """The name of the recommended algorithm."""
        return self.recommended.kind

    @property
    def ranked(self) -> list[Prediction]:
        """The preferred plan of each algorithm that has a sample factor."""
        best: dict[str, Prediction] = {}
        for each in (*filter(None, [self.winner]), *self.predictions):
            if each.is_ranked:
                best.setdefault(each.kind, each)
        return list(best.values())

    @property
    def order(self) -> list[Prediction]:
        """The `ranked` plans and the baseline, with the recommended one first."""
        if self.winner is None:
            return [self.baseline, *self.ranked]
        winner, *others = self.ranked
        ahead = [p for p in others if self.is_faster(p)]
        behind = [p for p in others if not self.is_faster(p)]
        return [winner, *ahead, self.baseline, *behind]


class Predictor:
    """Gives the baseline and every algorithm the same search.

    Raises
    ------
    ConfigError
        If an efficiency file or a setting of `conditions` is invalid.
    """

    def __init__(self, conditions: Conditions) -> None:
        self.evidence = Evidence(conditions.efficiency, conditions.precision or "fp32")
        self._entrants = candidates.list_entrants(conditions)
        self._varies = not conditions.settings
        self._options, self._timer = Options(self.evidence), Timer()

    def forecast(self, conditions: Conditions) -> Forecast:
        """Search every algorithm, including those without a sample factor.

        Raises
        ------
        ConfigError
            If the conditions are invalid, or the model fits nowhere.
        """
        search = self._start(conditions)
        baseline, *others = self._baselines(search)
        predictions: list[Prediction] = []
        rejected = {}
        for entrant in self._entrants_on(search.cluster):
            try:
                predictions += self._search_entrant(search, entrant, baseline)
            except ConfigError as error:
                rejected[entrant.label] = str(error)
        ordered = _by_preference(predictions)
        return Forecast(search.cluster, baseline, ordered, tuple(others), rejected)

    def answer(self, conditions: Conditions, kinds: Container[str] = ()) -> Forecast:
        """Return a forecast with the winner of `forecast`, from fewer timing runs.

        An algorithm that is not among `kinds` is skipped if it cannot win.
        """
        search = self._start(conditions)
        found = Forecast(search.cluster, self._baselines(search)[0], ())
        for entrant in sorted(
            self._entrants_on(search.cluster), key=lambda e: e.kind not in kinds
        ):
            is_needed = entrant.kind in kinds or ALGORITHMS[entrant.kind].balances
            to_beat = math.inf if is_needed else found.leader.expected_cost
            with suppress(ConfigError):
                options = self._ranked_options(search, entrant)
                caution = max(map(_caution, options), default=1.0)
                if best := search.best(options, caution * to_beat):
                    predictions = _by_preference((*found.predictions, best))
                    found = Forecast(search.cluster, found.baseline, predictions)
        return found

    def _start(self, conditions: Conditions) -> PlanSearch:
        layout.check_fit(conditions)
        return PlanSearch(Cluster(conditions), self.evidence, self._timer)

    def _entrants_on(self, cluster: Cluster) -> Iterator[AlgorithmChoice]:
        """Yield the entrants; without stragglers, balancing is the baseline."""
        for entrant in self._entrants:
            is_idle = ALGORITHMS[entrant.kind].balances and not cluster.conditions.slows
            if not (is_idle and self._varies):
                yield entrant

    def _baselines(self, search: PlanSearch) -> list[Prediction]:
        """Return plain PyTorch at its best, and on the fewest and the most nodes."""
        cluster = search.cluster
        options, _ = self._options.of(cluster, AlgorithmChoice(REFERENCE), varies=True)
        if not options:
            raise ConfigError(
                f"the GPUs cannot share a global batch of {cluster.length.fixed_batch} "
                f"tokens in sequences of at least {cluster.length.sequence_tokens}: "
                "give a larger --global-batch, in tokens"
            )
        sizes = [option.method.layout.ranks for option in options]
        extremes = (
            [option for option in options if option.method.layout.ranks == ranks]
            for ranks in (min(sizes), max(sizes))
        )
        best: dict[int, Prediction] = {}
        for each in _by_preference(
            filter(None, map(search.best, (*extremes, options)))
        ):
            best.setdefault(each.plan.layout.ranks, each)
        return list(best.values())

    def _ranked_options(
        self, search: PlanSearch, entrant: AlgorithmChoice
    ) -> list[Option]:
        options, _ = self._options.of(search.cluster, entrant, varies=self._varies)
        return [each for each in options if isinstance(each.factor, Factor)]

    def _search_entrant(
        self, search: PlanSearch, entrant: AlgorithmChoice, baseline: Prediction
    ) -> list[Prediction]:
        """Return the best plan with evidence, and a plan beyond it that could win."""
        best = search.best(self._ranked_options(search, entrant))
        candidate = best.plan.method.candidate if best else entrant
        options, reason = self._options.of(search.cluster, candidate, varies=False)
        beyond = [each for each in options if isinstance(each.factor, Unknown)]
        to_beat = min(best.pace(), baseline.pace()) if best else math.inf
        if found := [*filter(None, [best, search.best(beyond, to_beat, timings=1)])]:
            return found
        raise ConfigError("its codec saves nothing here" if options else reason)


def _caution(option: Option) -> float:
    """Return the ratio of the cost that a search minimizes to the expected cost."""
    factor = option.factor
    return cautious_factor(option.method, factor) / expected_factor(factor)


def _by_preference(predictions: Iterable[Prediction]) -> tuple[Prediction, ...]:
    return tuple(
        sorted(predictions, key=lambda p: (not p.is_ranked, p.expected_cost, p.kind))
    )

"""The benchmark's advisor: measurements, a diagnosis and assumptions give the advice.

The runner, the report and ``compare`` read an `Advice`, and decide nothing themselves.

Every way to train is an `Option`: a form, its hours at each accumulation, and a
`Deployment`, which names its nodes. `candidates` fits the measured forms; `widths`,
`alternatives` and `remedies` derive the other options; and `ranking` names the leader.
A `Plan` lists the changes that a ranked option needs.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

from dsgd_bench.algorithms import BALANCED, BASELINE
from dsgd_bench.analysis.aggregation import RunGroup
from dsgd_bench.analysis.comparison import compare_configs
from dsgd_bench.analysis.diagnosis.findings import Diagnosis
from dsgd_bench.analysis.job_size import JobSize
from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.analysis.step_model import StepModel
from dsgd_bench.spec.trial import Trial
from dsgd_bench.tools.standard.advice import alternatives, remedies, widths
from dsgd_bench.tools.standard.advice.assumptions import Assumptions
from dsgd_bench.tools.standard.advice.candidates import confirm, list_forms
from dsgd_bench.tools.standard.advice.cluster import Cluster
from dsgd_bench.tools.standard.advice.fault_cost import FaultCost, assess_faults
from dsgd_bench.tools.standard.advice.grid import (
    AdvisedGrid,
    GridEntry,
    ResultGrid,
    arrange_results,
    assess_config,
)
from dsgd_bench.tools.standard.advice.options import Option, assess_rows, choose_options
from dsgd_bench.tools.standard.advice.ranking import (
    MIN_LEAD,
    Standing,
    choose_advised,
    decide_standing,
)
from dsgd_bench.tools.standard.advice.rows import (
    CONDITIONS,
    SLOW_RANK,
    UNDISTURBED,
    Situation,
    is_added,
)
from dsgd_bench.tools.standard.diagnosis import diagnose_benchmark
from dsgd_bench.tools.standard.hours.derivation import measure_fixed_fraction
from dsgd_bench.tools.standard.hours.prediction import find_target
from dsgd_bench.tools.standard.hours.targets import UNKNOWN_TARGET, Target

MIN_NOTABLE_GAIN = 1.05
"""Ratio of hours from which a row beats the advice under another assumption."""

SLOW_TRANSFER_GRADIENTS = 3
"""Length of an all-reduce from which rarer communication is worth a prediction."""

PLOTTED_RISE = 3.0
"""Ratio to its fewest hours at which a row's curve ends."""


@dataclass(frozen=True)
class Advice:
    """The ranking of a benchmark's results, with every row at its best.

    Attributes
    ----------
    grid : AdvisedGrid
        The cells of the answer's tables, which are the entries of the `standings`.
    options : mapping
        The options that have competed in each situation.
    standings : mapping
        The outcome of each situation that has a result, with one node as a rival.
    fault_costs : mapping
        The cost and the remedies, in each situation whose cluster has faults.
    present_runs : mapping
        The user's DDP run in each situation, if its global batch is known.
    """

    assumptions: Assumptions
    grid: AdvisedGrid
    options: Mapping[Situation, Sequence[Option]]
    standings: Mapping[Situation, Standing]
    fault_costs: Mapping[Situation, FaultCost]
    present_runs: Mapping[Situation, GridEntry]

    @property
    def target(self) -> Target:
        """The assumed target."""
        return self.assumptions.target

    def curve(self, situation: Situation, row: str) -> list[tuple[int, float]]:
        """Return the hours of a ranked row's best option at each global batch."""
        best = choose_options(self._select(situation, row), self.assumptions)[row]
        points = best.option.curve.list_points(self.target, PLOTTED_RISE)
        return [(point.global_batch, point.hours.value) for point in points]

    def find_smaller_job(self, situation: Situation) -> GridEntry | None:
        """Return the best job on fewer nodes, if it beats the leader."""
        if not (leaders := self.standings[situation].leaders):
            return None
        smaller: list[Option] = []
        for other, standing in self.standings.items():
            is_smaller = other.size.ranks < situation.size.ranks
            if is_smaller and other.condition == situation.condition:
                advised = self._select(other, standing.winner)
                smaller += alternatives.use_fewer_nodes(advised, other.size)
        if not (rivals := [*assess_rows(smaller, self.assumptions).values()]):
            return None
        # Among equals, the leader's own row needs the fewest changes.
        best = choose_advised(rivals, {leaders[0].row: 0.0})
        is_faster = MIN_LEAD * best.cautious_cost < leaders[0].cautious_cost
        return best if is_faster else None

    def find_slow_transfer(self, situation: Situation) -> StepModel | None:
        """Return all-reduce's step, if its transfer outlasts several gradients."""
        models = [option.curve.model for option in self._select(situation, BASELINE)]
        best = min(models, key=lambda model: model.whole_transfer, default=None)
        if best and best.whole_transfer >= SLOW_TRANSFER_GRADIENTS * best.gradient:
            return best
        return None

    def list_unconfirmed(self, situation: Situation) -> list[GridEntry]:
        """Return the derived entries that a trial on the same ranks should confirm.

        They are the best algorithm, all-reduce, and every added algorithm, whose
        overlap and staleness are not known in advance.
        """
        standing = self.standings[situation]
        entries = [entry for entry in standing.ranked if not entry.is_alone]
        advised = [entry for entry in standing.leaders[:1] if not entry.is_alone]
        runnable = [x for x in self.options[situation] if x.deployment.keeps_hosts]
        if situation in self.fault_costs:
            entries = [*assess_rows(runnable, self.assumptions).values()]
            advised = [entry for entry in advised if entry.deployment.keeps_hosts]
        entries.sort(key=lambda entry: entry.cautious_cost)
        rows = {BASELINE, *(entry.row for entry in advised or entries[:1])}

        wanted: list[GridEntry] = []
        for entry in entries:
            if entry.row not in rows and not is_added(entry.form):
                continue
            key = entry.form.at_full_width().key
            marked = [option for option in runnable if option.form.key == key]
            if entry.form.is_halved and any(map(_needs_markers, marked)):
                wanted += assess_rows(marked, self.assumptions).values()
                if not marked[0].measured:
                    continue
            wanted.append(entry)
        return [entry for entry in wanted if entry.is_unconfirmed]

    def _select(self, situation: Situation, row: str) -> list[Option]:
        return [option for option in self.options[situation] if option.form.row == row]


def advise(
    measured: ResultGrid,
    diagnoses: Mapping[JobSize, Diagnosis],
    assumptions: Assumptions,
) -> Advice:
    """Rank every option in every situation; a size without a diagnosis is healthy."""
    clusters = {
        size: _create_cluster(measured, size, diagnoses.get(size, Diagnosis()))
        for size in measured.sizes
    }
    forms = {
        situation: list_forms(measured, situation, clusters[situation.size])
        for situation in measured.situations
    }
    target = assumptions.target
    options, best, present_runs = {}, {}, {}
    entries = dict(measured.entries)
    for situation, own in forms.items():
        cluster = clusters[situation.size]
        offered = _list_options(measured, situation, forms, cluster, target)
        if own:
            stored = measured.entries.get(situation, [])
            entries[situation] = _complete_trials(stored, offered, target)
        if target.hides_sequences:
            offered = _remove_balancing(offered)
        options[situation] = offered
        best[situation] = assess_rows(offered, assumptions)
        if present := alternatives.assess_present_run(own, target):
            present_runs[situation] = present

    grid = AdvisedGrid(
        entries, measured.omitted, measured.is_complete, measured.defeated, best
    )
    standings, fault_costs = {}, {}
    for situation in filter(entries.__contains__, grid.situations):
        cluster = clusters[situation.size]
        slowed = best.get(Situation(SLOW_RANK, situation.size))
        slowed = slowed or assess_rows(_add_slow_rank(options[situation]), assumptions)
        straggler_costs = {row: entry.cautious_cost for row, entry in slowed.items()}
        standings[situation] = decide_standing(grid, situation, straggler_costs)
        if cluster.faults and forms[situation]:
            fault_costs[situation] = assess_faults(
                options[situation],
                cluster,
                standings[situation],
                assumptions,
                straggler_costs,
            )
    return Advice(assumptions, grid, options, standings, fault_costs, present_runs)


def advise_on_runs(
    groups: Sequence[RunGroup],
    *,
    is_complete: bool,
    omitted: Sequence[tuple[Trial, str]] = (),
    assumptions: Assumptions | None = None,
) -> Advice:
    """Return the advice on one answer's configurations, which needs no traces."""
    measured = arrange_results(compare_configs(groups), omitted, assess_config)
    measured = replace(measured, is_complete=is_complete)
    assumptions = assumptions or find_assumptions(measured)
    return advise(measured, diagnose_sizes(measured), assumptions)


def diagnose_sizes(measured: ResultGrid) -> dict[JobSize, Diagnosis]:
    """Return the diagnosis of each job size."""
    runs: dict[JobSize, list[RunMetrics]] = {size: [] for size in measured.sizes}
    for situation, entries in measured.entries.items():
        for entry in entries:
            runs[situation.size] += entry.all_runs
    return {size: diagnose_benchmark(own) for size, own in runs.items()}


def find_assumptions(measured: ResultGrid) -> Assumptions:
    """Return the assumptions that the settings of the trials state."""
    situation = next(iter(measured.entries or measured.situations), None)
    if situation is None:
        return Assumptions(UNKNOWN_TARGET)
    return Assumptions(find_target(measured.find_trial(situation)))


def _create_cluster(
    measured: ResultGrid, size: JobSize, diagnosis: Diagnosis
) -> Cluster:
    """Return a job's cluster, with the fixed cost that its balanced trials show."""
    cluster, fractions = Cluster(size, diagnosis), [0.0]
    for situation, entries in measured.entries.items():
        for entry in entries if situation.size == size else ():
            if entry.form.kind == BALANCED and entry.config and entry.rate:
                group, state = cluster.select_runs(entry.config.group)
                fractions.append(measure_fixed_fraction(group, state))
    return replace(cluster, fixed_fraction=max(fractions))


def _list_options(
    measured: ResultGrid,
    situation: Situation,
    forms: alternatives.Options,
    cluster: Cluster,
    target: Target,
) -> list[Option]:
    """Return a situation's forms at each width, with and without remedies."""
    calm = Situation(UNDISTURBED, situation.size)
    own, undisturbed = [*forms[situation]], [*forms.get(calm, ())]
    trials = measured.entries.get(situation, [])
    if target.min_message_bits == 16:
        calm_trials = measured.entries.get(calm, [])
        errors = widths.measure_corrections(undisturbed, calm_trials, cluster)
        own += widths.send_sixteen_bits(own, trials, cluster, errors)
        undisturbed += widths.send_sixteen_bits(
            undisturbed, calm_trials, cluster, errors
        )
    remedied = remedies.list_remedies(own, cluster)
    return [
        *own,
        *alternatives.use_one_node(measured, situation, forms, cluster),
        *(confirm(option, trials, cluster) for option in remedied),
        *remedies.leave_out_stragglers(own, undisturbed, cluster),
    ]


def _remove_balancing(options: Sequence[Option]) -> list[Option]:
    """Drop the options that divide a batch, unless their row has no other form."""
    plain = [option for option in options if not option.curve.model.balances]
    rows = {option.form.row for option in plain if option.deployment.keeps_hosts}
    balanced = [option for option in options if option.curve.model.balances]
    return plain + [option for option in balanced if option.form.row not in rows]


def _needs_markers(option: Option) -> bool:
    """Return whether only a 32-bit trial can show how late its gradients are."""
    has_unknown_delay = option.curve.least_late is not None and not option.measured
    return has_unknown_delay or is_added(option.form)


def _add_slow_rank(options: Sequence[Option]) -> Iterator[Option]:
    """Yield the options with the benchmark's slow rank, which has not run."""
    for option in options:
        curve = replace(
            option.curve, slowdown=CONDITIONS[SLOW_RANK], is_hypothetical=True
        )
        yield replace(option, curve=curve)


def _complete_trials(
    entries: Sequence[GridEntry], forms: Sequence[Option], target: Target
) -> list[GridEntry]:
    """Give hours to the confirming trials that measured only a throughput."""
    completed = {}
    for option in forms:
        for entry in option.measured if option.deployment.keeps_hosts else ():
            is_own = entry.form.key == option.form.key
            if is_own and entry.is_confirming and not entry.is_ranked:
                point = option.curve.predict(entry.accumulation, target)
                completed[id(entry)] = option.assess(point, target)
    return [completed.get(id(entry), entry) for entry in entries]

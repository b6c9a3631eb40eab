"""Probes: a few undisturbed steps that choose each row's accumulation and width.

A form costs its step time, under the trial's slowdown, times its steps in the searches.
The smallest accumulation is probed in each width, and gives the step times of the
others. The cheapest form is then probed itself, until it is one that was measured.
`node_choice` then omits the forms that lose to other rows or group sizes.

With ``forms.contenders``, the remaining forms get their `contender_searches`. Each
trial's form and prediction are stored in its folder at once, and then stand.

The probes' traces stay in the results folder, so that later jobs and repeats arrive at
the same choice, unless `study.reuse.stored_probes` rejects them.
"""

import math
import time
from collections import defaultdict
from collections.abc import Callable, Collection, Sequence
from functools import cached_property, partial
from itertools import product
from pathlib import Path
from typing import TYPE_CHECKING, Any

from msgspec import structs

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.config.cells import open_forms, search_fit
from dsgd_bench.config.identity import trial_id
from dsgd_bench.io.omission_reason import OmissionReason
from dsgd_bench.spec.contenders import Prediction
from dsgd_bench.spec.job import Job
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.trial import FormChoice, Study, Trial
from dsgd_bench.study import lock, node_choice
from dsgd_bench.study.outcomes import StudyOutcome
from dsgd_bench.study.step_prediction import predict_step
from dsgd_bench.trace import checkpoint, trials
from dsgd_bench.trace.trials import PROBES, SEARCHES, TrialLocator

if TYPE_CHECKING:  # only one rank needs the analysis
    from dsgd_bench.analysis.probe_checks import Timing
    from dsgd_bench.study.contender_searches import ContenderSearches
    from dsgd_bench.study.reuse.stored_probes import StoredProbes

LONG_SECONDS = 120

CONTENDERS_SECONDS = 3600
"""Duration of a workload's sweep from which commands advise ``--contenders``."""

LOCKED_SECONDS = 1.0
"""Time between looks at a probe that another job is running."""

Timings = dict[tuple[int, str], "Timing | None"]
"""The probes by accumulation and width, with None for one that does not fit."""


def choose_forms(  # noqa: PLR0913 (the last three depend on the caller's state)
    study: Study,
    machine: Machine,
    results: Path,
    run: Callable[[Study, Path], StudyOutcome],
    broadcast: Callable[[Callable[[], Any]], Any] = lambda decide: decide(),
    rank_nodes: Sequence[str] = (),
    *,
    failed_ids: Collection[str] = (),
) -> tuple[Study, dict[str, str]]:
    """Choose the forms of a study's open trials, after any probes and searches.

    `run` runs a study in a results folder. Inside an MPI job, `broadcast` calls its
    argument on one rank and shares the result, and `rank_nodes` has each rank's node.
    A call after the trials have run adds those of the `contender_rounds`; `failed_ids`
    names the trials that have failed.

    Returns
    -------
    Study
        Its trials stay open only if a probe has failed or the batch job is ending.
        It lacks those that `node_choice` has omitted.
    dict of str to str
        The id of each trial whose probe has failed, and the reason.
    """
    if not any(trial.is_open for trial in study.trials):
        return study, {}
    folder = results / study.name
    choices = _Choices(study.trials, folder, machine, rank_nodes, failed_ids)
    failed: list[tuple[Trial, str]] = []
    while True:
        chosen, due, failures = broadcast(partial(choices.review, failed))
        if not due.trials:
            break
        outcome = run(structs.replace(due, path=study.path), folder)
        failed = outcome.failed
        if outcome.stopped:
            break
        if outcome.locked:
            time.sleep(LOCKED_SECONDS)
    return structs.replace(study, trials=chosen), failures


def advise_probes(planned: Sequence[Trial], seconds: float) -> list[str]:
    """Return a line on ``--probe-forms`` if a long run trains every form."""
    trains_all = any(x.choice and not x.choice.needs_probes for x in planned)
    if seconds < LONG_SECONDS or not trains_all:
        return []
    if seconds > CONTENDERS_SECONDS and planned[0].problem.kind == "torch":
        return []
    return ["Most of these trials have forms that lose; --probe-forms skips them."]


class _Choices:
    """The forms of a study's open trials, by the probes that have ended so far."""

    def __init__(
        self,
        planned: Sequence[Trial],
        folder: Path,
        machine: Machine,
        rank_nodes: Sequence[str],
        failed_ids: Collection[str],
    ) -> None:
        self._failed_ids = failed_ids
        self._planned, self._places = planned, TrialLocator(folder)
        self._machine, self._rank_nodes = machine, rank_nodes
        self._failures: dict[str, str] = {}
        self._repeats: dict[str, list[Trial]] = defaultdict(list)
        for trial in planned:
            if trial.is_open:
                self._repeats[trial_id(open_forms.find_first_repeat(trial))].append(
                    trial
                )

    @cached_property
    def _probes(self) -> "StoredProbes":
        from dsgd_bench.study.reuse.stored_probes import StoredProbes

        folder = self._places.study_folder / PROBES
        return StoredProbes(folder, self._machine, self._rank_nodes)

    @cached_property
    def _searches(self) -> "ContenderSearches":
        from dsgd_bench.study.contender_searches import ContenderSearches

        is_in_job = bool(self._rank_nodes)
        return ContenderSearches(self._places.study_folder, is_in_job=is_in_job)

    def review(
        self, failed: Sequence[tuple[Trial, str]]
    ) -> tuple[tuple[Trial, ...], Study, dict[str, str]]:
        """Return the trials, the probes or searches to run, and the failures so far."""
        self._probes.record_round(failed)
        self._failures = {}
        chosen = list(map(self._choose, self._planned))
        name, due = PROBES, self._probes.due
        if due:  # a contender is known only when all probes have ended
            chosen = [x.with_open_form() if x.contends else x for x in chosen]
        else:
            chosen = self._omit_losers(chosen)
        if not due and any(x.choice and x.choice.search_seeds for x in chosen):
            self._searches.record_round(failed)
            chosen = self._searches.apply(chosen)
            name, due = SEARCHES, self._searches.due
        return tuple(chosen), Study(name, Path(), tuple(due.values())), self._failures

    def _omit_losers(self, chosen: Sequence[Trial]) -> list[Trial]:
        """Return the trials that train, and record the omission of the others."""
        losers, kept = self._find_losers(chosen), []
        for index, trial in enumerate(chosen):
            folder = self._places.of(trial)
            job = Job(self._places.study_folder.name, trial, self._machine)
            if index in losers and not self._find_stored_form(trial):
                node_choice.store(job, folder, losers[index])
                continue
            if trial.choice:  # it may have lost to a form that this study lacks
                folder.omitted.unlink(missing_ok=True)
            if trial.contends and not (trial.is_open or self._find_decision(trial)):
                node_choice.store(job, folder, None)
            kept.append(trial)
        return kept

    def _find_losers(self, chosen: Sequence[Trial]) -> dict[int, OmissionReason]:
        is_compared = any(trial.cell.is_per_node for trial in chosen)
        ratios, costs = {}, {}
        for index, trial in enumerate(chosen):
            if _may_be_needless(trial) and (timing := self._read_timing(trial)):
                ratios[index] = trial, _measure_ratio(trial, timing)
        idle = node_choice.find_idle(ratios)
        for index, trial in enumerate(chosen):
            if index in idle:
                continue
            if trial.choice and trial.contends and not trial.is_open:
                prediction = trial.choice.prediction
                costs[index] = trial, (prediction and prediction.seconds) or math.inf
            elif is_compared and (cost := self._predict_time(trial)) is not None:
                costs[index] = trial, cost
        losers = node_choice.find_losers(costs)
        if losers and any(trial.contends for trial in chosen):
            from dsgd_bench.study.contender_rounds import find_challengers

            for key in find_challengers(costs, losers, self._places, self._failed_ids):
                del losers[key]
        return losers | idle

    def _read_timing(self, trial: Trial) -> "Timing | None":
        """Return the timing of a chosen form; None without a probe."""
        if trial.is_open or not (trial.choice and trial.choice.needs_probes):
            return None
        count, width = trial.compute.accumulation, trial.form[1]
        probe = open_forms.build_probe(trial.with_open_form(), count, width)
        return self._probes.read_timing(probe)

    def _predict_time(self, trial: Trial) -> float | None:
        """Return a multiple of a chosen form's time to target; None without a probe."""
        if (timing := self._read_timing(trial)) is None:
            return None
        count, width = trial.compute.accumulation, trial.form[1]
        option = open_forms.find_option(trial, count, width, timing.all_reduce)
        return (option.samples or math.inf) / count * predict_step(trial, timing, count)

    def _choose(self, trial: Trial) -> Trial:
        choice = trial.choice
        if choice is None or choice.is_made:
            return trial
        if stored := self._find_decision(trial):
            chosen = trial.with_form(*stored.form)
            if trial.contends and stored.choice:
                made = structs.replace(stored.choice, role=choice.role)
                chosen = structs.replace(chosen, choice=made)
            return chosen
        timings = self._time_forms(trial, choice) if choice.needs_probes else {}
        if timings is None:
            return trial
        # Earlier probes may have given another trial of the row this one's place.
        ranking, place = rank_forms(trial, choice, timings), choice.place
        for other in open_forms.list_other_places(trial):
            if other.choice and (stored := self._find_decision(other)):
                count = stored.compute.accumulation
                ranking = [x for x in ranking if x.compute.accumulation != count]
                place -= other.choice.place < choice.place
        form = ranking[place]
        return _with_prediction(form, timings) if trial.contends else form

    def _find_decision(self, trial: Trial) -> Trial | None:
        """Return a repeat whose form stands; a contender's does before it starts."""
        started = self._find_stored_form(trial)
        if started or not trial.contends:
            return started
        for repeat in self._list_repeats(trial):
            stored = trials.read_trial(self._places.of(repeat))
            if stored and stored.choice and not stored.is_open:
                search = stored.choice.search
                if search and not search.epochs:  # a failed search is tried again
                    choice = structs.replace(stored.choice, search=None)
                    return structs.replace(stored, choice=choice)
                return stored
        return None

    def _list_repeats(self, trial: Trial) -> list[Trial]:
        first = open_forms.find_first_repeat(trial)
        return [trial, first, *self._repeats.get(trial_id(first), ())]

    def _find_stored_form(self, trial: Trial) -> Trial | None:
        """Return a repeat that is finished, running or resumable: its form stands."""
        for repeat in self._list_repeats(trial):
            folder = self._places.of(repeat)
            is_under_way = lock.is_leased(folder.path) or checkpoint.find(folder.path)
            stored = (folder.ready.exists() or is_under_way) and trials.read_trial(
                folder
            )
            if stored and not stored.is_open:
                return stored
        return None

    def _time_forms(self, trial: Trial, choice: FormChoice) -> Timings | None:
        """Return the timings that decide; None if a probe is due or has failed."""
        pairs = [(choice.accumulations[0], width) for width in choice.widths]
        while True:
            probes = {pair: open_forms.build_probe(trial, *pair) for pair in pairs}
            if not self._probes.check(list(probes.values())):
                return None
            timings = {x: self._probes.read_timing(probes[x]) for x in probes}
            for pair, probe in probes.items():
                is_excused = any(timings.values()) and self._probes.does_not_fit(probe)
                if not (timings[pair] or is_excused):
                    self._failures[trial_id(trial)] = (
                        f"its form is unknown, because the probe in "
                        f"{self._probes.locate(probe)} failed: "
                        f"{self._probes.find_failure(probe)}"
                    )
                    return None
            best = rank_forms(trial, choice, timings)[0]
            pair = best.compute.accumulation, best.form[1]
            if pair in timings:
                unused = set(product(choice.accumulations, choice.widths)) - {*timings}
                self._probes.discard_faulty(
                    open_forms.build_probe(trial, *x) for x in unused
                )
                return timings
            pairs.append(pair)


def _may_be_needless(trial: Trial) -> bool:
    """Return whether a trial is a further form for links of unknown speed."""
    is_added = trial.cell.addition == "form" and not trial.compute.parameters
    is_known = search_fit.find_transfer_ratio(trial) is not None
    return is_added and not (is_known or trial.slowdown.links.label)


def _measure_ratio(trial: Trial, timing: "Timing") -> float | None:
    """Return a probe's transfer ratio; a synchronous algorithm times no all-reduce."""
    if not (timing.all_reduce and timing.gradient):
        return None
    transfer = timing.all_reduce / search_fit.count_transfers(trial)
    return transfer * trial.compute.accumulation / timing.gradient


def rank_forms(trial: Trial, choice: FormChoice, timings: Timings) -> list[Trial]:
    """Return each accumulation in its better width, the cheapest first."""
    costs = []
    for count in choice.accumulations:
        for width in choice.widths:
            nearest = _find_nearest(timings, count, width)
            timing = timings.get((nearest, width))
            option = open_forms.find_option(trial, count, width)
            if timing:
                option = open_forms.find_option(
                    trial, count, width, timing.all_reduce, timing.gradient / nearest
                )
            form = trial.with_form(option, width)
            cost: tuple[float, ...] = (math.inf, count)
            if timing and option.samples:
                cost = (option.samples / count * predict_step(form, timing, nearest),)
            elif timing:  # of the forms that miss the target, the least stale
                cost = math.inf, -count, -choice.widths.index(width)
            costs.append((cost, form))
    best: dict[int, Trial] = {}
    for _, form in sorted(costs, key=lambda pair: pair[0]):
        best.setdefault(form.compute.accumulation, form)
    return list(best.values())


def _find_nearest(timings: Timings, count: int, width: str) -> int:
    """Return the largest probed accumulation up to `count`; 0 if there is none."""
    probed = [other for other, own_width in timings if own_width == width]
    return max((other for other in probed if other <= count), default=0)


def _with_prediction(form: Trial, timings: Timings) -> Trial:
    """Return a chosen form with its `Prediction`, if its probes allow one."""
    count, width = form.compute.accumulation, form.form[1]
    nearest = _find_nearest(timings, count, width)
    timing = timings.get((nearest, width))
    if not (timing and form.choice and open_forms.has_predictable_steps(form)):
        return form
    facts = ALGORITHMS[form.algorithm.kind]
    workers = form.ranks - facts.servers(form.algorithm.settings, form.ranks)
    throughput = workers * form.mean_step_batch / predict_step(form, timing, nearest)
    gradient = timing.gradient / nearest
    epochs = open_forms.find_option(
        form, count, width, timing.all_reduce, gradient
    ).samples
    seconds = epochs and epochs * timing.epoch_samples / throughput
    choice = structs.replace(form.choice, prediction=Prediction(throughput, seconds))
    return structs.replace(form, choice=choice)

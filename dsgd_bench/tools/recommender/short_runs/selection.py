"""Screening and tuning for a recommendation: from all algorithms to a tuned study."""

import math
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial

from msgspec import structs

from dsgd_bench.algorithms import ALGORITHMS, OVERLAPPED_BASELINE
from dsgd_bench.config import naming, tuned
from dsgd_bench.config.validation.checks import check_trial
from dsgd_bench.errors import ConfigError
from dsgd_bench.spec import schema
from dsgd_bench.spec.trial import Study, Trial
from dsgd_bench.spec.tuning import TuneSpec
from dsgd_bench.study import plan
from dsgd_bench.tools.recommender import condition_studies
from dsgd_bench.tools.recommender.conditions import Conditions
from dsgd_bench.tools.recommender.short_runs import run_time, screening
from dsgd_bench.tools.recommender.short_runs.screening import Entrant
from dsgd_bench.tools.tuning import study_tuning
from dsgd_bench.tools.tuning.backends import SimulatorBackend
from dsgd_bench.tools.tuning.ranges import MOMENTUM
from dsgd_bench.tools.tuning.study_tuning import TuningSetup
from dsgd_bench.tools.tuning.tasks import SearchTask, search_tasks
from dsgd_bench.tools.tuning.tuner import SearchOutcome, Tuner

TRIALS_BY_RANKS = ((16, 16), (32, 12), (math.inf, 8))
"""Default number of trials per algorithm, for up to the given number of workers."""

SEARCH_LIMIT_FACTOR = 1.25
"""Runs of a search end at this multiple of the faster pacesetter's time to target."""

REPORTED_LIMIT_FACTOR = 2.0
"""Reported runs end at this multiple of the longest time that a search has found."""

START_MOMENTUM = 0.5
"""Momentum of an early candidate; a short search would otherwise never try any."""

EVERY = "algorithm.every"

PROXY_MAX_PERIOD = 8
"""Largest default of the setting ``every`` on the proxy workload, which reaches its
target in fewer steps than the 50 between two exchanges of DiLoCo."""


@dataclass(frozen=True)
class Selection:
    """The result of screening and tuning.

    Attributes
    ----------
    timing : str
        The timing table, and the algorithms that cannot run.
    outcomes : tuple of SearchOutcome
        The searches of the algorithms to rank, AllReduce-SGD first. Their trials have
        the study's own budget.
    outpaced : tuple of str
        The algorithms that were tuned, but never reached the target in `search_limit`.
    search_limit : float
        Time limit in seconds of the searches that followed those of the pacesetters.
    too_slow : tuple of str
        The algorithms that were not tuned because they cannot win.
    required_throughput : float
        The gradients per second that those algorithms fall short of.
    trials : int
        Number of trials in each search.
    failed : tuple of str
        One message per algorithm whose timing run or search failed.
    """

    timing: str
    outcomes: tuple[SearchOutcome, ...]
    outpaced: tuple[str, ...]
    search_limit: float
    too_slow: tuple[str, ...]
    required_throughput: float
    trials: int
    failed: tuple[str, ...]

    def study(self, base: Study, repeats: int) -> Study:
        """Return the study of the tuned algorithms, whose trials end at the target."""
        trials = tuple(
            structs.replace(
                outcome.trial,
                seed=outcome.trial.seed + repeat,
                repeat=repeat,
                measure=structs.replace(outcome.trial.measure, stop_at_target=True),
                tuning=outcome.record,
            )
            for repeat in range(repeats)
            for outcome in self.outcomes
        )
        return structs.replace(base, trials=trials)

    @property
    def time_limit(self) -> float:
        """Time after which a reported run counts as a miss; it may be infinite."""
        times = [outcome.seconds or 0.0 for outcome in self.outcomes]
        return REPORTED_LIMIT_FACTOR * max(times) if times[0] else math.inf


def search_options(study: Study, trials: int | None) -> TuneSpec:
    """Return the study's ``[tune]`` options, with defaults that suit its ranks."""
    ranks = study.trials[0].ranks
    default = next(count for limit, count in TRIALS_BY_RANKS if ranks <= limit)
    table = {"trials": default, "seeds": 1} | study.tables.get(tuned.TUNE, {})
    if trials is not None:
        table["trials"] = read_trials(trials)
    return tuned.tune_options({tuned.TUNE: table})


def read_trials(trials: int) -> int:
    """Validate a number of trials per algorithm."""
    kind = schema.keys_of(TuneSpec)["trials"][0]
    checked: int = schema.read_value(trials, kind, "trials")
    return checked


def select(
    study: Study,
    options: TuneSpec,
    setup: TuningSetup,
    *,
    requested: Conditions,
    show_timing: Callable[[str], None],
) -> Selection:
    """Screen the algorithms of a study with one repeat, and tune those that can win.

    Raises
    ------
    ConfigError
        If AllReduce-SGD cannot be simulated or tuned.
    TraceError
        If the logs cannot be written.
    """
    study, rejected = complete_study(
        condition_studies.with_overlap(study, requested),
        all_algorithms=not requested.study,
        jobs=setup.jobs,
        is_excluded=partial(condition_studies.has_unfit_codec, conditions=requested),
    )
    tasks = search_tasks(study, options)
    setup.announce(run_time.describe_tuned(tasks, options, setup.jobs))
    folder = study_tuning.log_folder(setup.results, study.name)

    screened = screening.screen(tasks, folder, setup.jobs)
    failed = []
    for entrant in screened:
        if error := entrant.timing.error:
            label = naming.label(entrant.task.trial.algorithm)
            failed.append(f"{label} failed: {error}")
            if entrant.algorithm.reference:
                raise ConfigError(failed[-1])
    screened = [entrant for entrant in screened if not entrant.timing.error]

    timing = screening.describe(screened, rejected)
    show_timing(timing)
    selected = _tune_contenders(
        screened, Tuner(options, SimulatorBackend(), folder), setup
    )
    return replace(selected, timing=timing, failed=(*failed, *selected.failed))


def _tune_contenders(
    screened: Sequence[Entrant], tuner: Tuner, setup: TuningSetup
) -> Selection:
    """Tune the pacesetters, and then the control and all that can still beat them."""
    first = screening.pacesetters(screened)
    outcomes = _tune(first, math.inf, tuner, setup)
    if outcomes[0].error:
        raise ConfigError(outcomes[0].error)
    for entrant in screened:
        if _is_overlapped_form(entrant, first[0]) and entrant not in first:
            outcomes.append(_inherited(entrant, first[0], outcomes[0]))
            first.append(entrant)
    paces = [
        (entrant.timing.throughput, outcome.seconds)
        for entrant, outcome in zip(first, outcomes, strict=True)
        if outcome.seconds is not None
    ]
    required = screening.required_throughput(paces)
    limit = SEARCH_LIMIT_FACTOR * min((s for _, s in paces), default=math.inf)
    others = [entrant for entrant in screened if entrant not in first]
    others = screening.with_peaks(others, required, tuner.folder, setup.jobs)
    contenders = [e for e in others if e.peak >= required or e.algorithm.control]
    tasks = [entrant.task for entrant in contenders]
    setup.announce(run_time.describe_rest(tasks, tuner.options, setup.jobs))
    later = _tune(contenders, limit, tuner, setup)
    outpaced = [
        outcome
        for entrant, outcome in zip(contenders, later, strict=True)
        if paces and not (outcome.has_reached or outcome.error)
        if not entrant.algorithm.control
    ]
    outcomes += later
    return Selection(
        timing="",
        outcomes=tuple(o for o in outcomes if not o.error and o not in outpaced),
        outpaced=tuple(outcome.task.algorithm for outcome in outpaced),
        search_limit=limit,
        too_slow=tuple(e.task.algorithm for e in others if e not in contenders),
        required_throughput=required,
        trials=tuner.options.trials,
        failed=tuple(f"{o.task.label} failed: {o.error}" for o in outcomes if o.error),
    )


def _is_overlapped_form(entrant: Entrant, reference: Entrant) -> bool:
    """Return whether an entrant has the same updates and search as AllReduce-SGD."""
    task, other = entrant.task, reference.task
    return (
        task.trial.algorithm.kind == OVERLAPPED_BASELINE
        and structs.replace(task.trial, algorithm=other.trial.algorithm) == other.trial
        and task.ranges == other.ranges
    )


def _inherited(
    entrant: Entrant, reference: Entrant, outcome: SearchOutcome
) -> SearchOutcome:
    """Return AllReduce-SGD's search as that of its overlapped form, at its pace."""
    trial = structs.replace(outcome.trial, algorithm=entrant.task.trial.algorithm)
    ratio = reference.timing.throughput / entrant.timing.throughput
    record = outcome.record and structs.replace(
        outcome.record, fingerprint=tuned.fingerprint(trial)
    )
    seconds = outcome.seconds and outcome.seconds * ratio
    return replace(
        outcome, task=entrant.task, trial=trial, record=record, seconds=seconds
    )


def _tune(
    contenders: Sequence[Entrant], limit: float, tuner: Tuner, setup: TuningSetup
) -> list[SearchOutcome]:
    """Run the searches, whose runs end after `limit` seconds at the latest.

    Heavy traffic is slow to simulate, so those searches start first. Otherwise one of
    them could keep a single core busy at the end.
    """
    queue = sorted(contenders, key=lambda e: -e.timing.throughput * e.timing.sent_bytes)
    tasks = [
        replace(_with_starts(e), trial=condition_studies.limited(e.task.trial, limit))
        for e in queue
    ]
    searched = study_tuning.run_searches(tasks, tuner, setup)
    outcomes = [searched[queue.index(entrant)] for entrant in contenders]
    return [
        replace(o, trial=structs.replace(o.trial, budget=entrant.task.trial.budget))
        for o, entrant in zip(outcomes, contenders, strict=True)
    ]


def _with_starts(entrant: Entrant) -> SearchTask:
    """Return an algorithm's search with further early candidates.

    An algorithm that is held back by its traffic also starts from a period that is
    longer by the factor that it loses.
    """
    task = entrant.task
    default, starts = task.starts[0], list(task.starts)
    loss = entrant.peak / entrant.timing.throughput
    if EVERY in task.ranges and loss >= 2:
        every = min(math.ceil(default[EVERY] * loss), task.ranges[EVERY].high)
        starts.append(starts[-1] | {EVERY: every})
    if MOMENTUM in task.ranges and not default[MOMENTUM]:
        starts.append(starts[-1] | {MOMENTUM: START_MOMENTUM})
    return replace(task, starts=tuple(starts))


def complete_study(
    study: Study,
    *,
    all_algorithms: bool,
    jobs: int,
    is_excluded: Callable[[Trial], bool] = lambda _: False,
) -> tuple[Study, dict[str, str]]:
    """Add AllReduce-SGD, or all algorithms, to a study with a single repeat.

    Algorithms whose trial `is_excluded` are omitted without a reason.

    Returns
    -------
    Study
        The study with every algorithm that can run.
    dict of str to str
        The reason why each of the others cannot.

    Raises
    ------
    ConfigError
        If AllReduce-SGD cannot run, or `jobs` simulations do not fit in memory.
    """
    trials, costs, rejected = [], [], {}
    for trial in (*study.trials, *_missing(study, all_algorithms=all_algorithms)):
        if is_excluded(trial):
            continue
        try:
            check_trial(trial)
            cost = plan.estimate_cost(trial)
            plan.check_memory([cost])
        except ConfigError as error:
            if ALGORITHMS[trial.algorithm.kind].reference:
                raise
            rejected[naming.label(trial.algorithm)] = str(error)
        else:
            trials.append(trial)
            costs.append(cost)
    plan.check_memory(costs, jobs)
    return structs.replace(study, trials=tuple(trials)), rejected


def _missing(study: Study, *, all_algorithms: bool) -> Iterator[Trial]:
    """Yield a trial for each algorithm that is to be added to the study."""
    present = {trial.algorithm.kind for trial in study.trials}
    template = min(
        condition_studies.without_control(study).trials,
        key=lambda trial: (trial.optimizer.lr, repr(trial.algorithm)),
    )
    for kind in ALGORITHMS:
        algorithm = ALGORITHMS[kind]
        if kind not in present and (all_algorithms or algorithm.reference):
            settings = {name: value for name, (_, value) in algorithm.settings.items()}
            if "every" in settings:
                settings["every"] = min(settings["every"], PROXY_MAX_PERIOD)
            yield condition_studies.with_algorithm(template, kind, settings)

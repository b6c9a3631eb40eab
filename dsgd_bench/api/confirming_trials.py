"""The trials with which ``--confirm`` tests the leads at a study's largest size."""

from collections.abc import Mapping, Sequence
from itertools import count, islice
from pathlib import Path

from msgspec import structs

from dsgd_bench import report
from dsgd_bench.analysis.aggregation import group_runs
from dsgd_bench.analysis.comparison import (
    ConfigSummary,
    compare_configs,
    select_seeds,
)
from dsgd_bench.analysis.confirmation import (
    NEW_SEEDS,
    Pair,
    choose_pair,
)
from dsgd_bench.analysis.decision.ranking import decide_conditions
from dsgd_bench.analysis.decision.result import Basis
from dsgd_bench.analysis.decision.verdict import Verdict
from dsgd_bench.analysis.expected_times import ExpectedSamples
from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.analysis.selection.folder import Viewpoint
from dsgd_bench.config.cells import forms, problem_parts, protocols, resolve, searches
from dsgd_bench.config.identity import trial_id
from dsgd_bench.io import printing
from dsgd_bench.io.update_lock import lock_records
from dsgd_bench.report.conditions import name_condition
from dsgd_bench.spec.trial import Study, Trial
from dsgd_bench.spec.tuning import TOLERANCE
from dsgd_bench.study import results_folder
from dsgd_bench.trace import command_record
from dsgd_bench.trace.command_record import ConfirmationRecord
from dsgd_bench.trace.trials import TrialLocator, read_trial

MAX_BATCH_FACTOR = 1.2
"""Largest ratio of two global batches at which a search's samples apply to a trial."""

Runs = Sequence[tuple[int, int]]
"""The repeat and the seed of each of a row's trials."""


def read_runs(study: Study, folder: Path) -> list[RunMetrics]:
    """Return the runs that the answer of a study's command selects."""
    simulated = any(trial.network is not None for trial in study.trials)
    own = Viewpoint(frozenset(map(trial_id, study.trials)))
    return [
        run
        for reported in report.read_report(folder, viewpoint=own).studies
        if reported.folder == folder and reported.simulated == simulated
        for run in reported.selected.rows
    ]


def can_choose(study: Study, folder: Path) -> bool:
    """Return whether all trials that choose the pairs have ended."""
    places = TrialLocator(folder)
    return all(places.of(trial).is_settled for trial in _list_largest(study))


def plan_confirmation(
    study: Study, folder: Path, *, dry_run: bool = False
) -> list[Trial]:
    """Return the confirming trials, including those that have finished.

    Each confirmation is announced, and a new one is stored unless it is a `dry_run`.
    """
    requested = {trial_id(trial): trial for trial in _list_largest(study)}
    stored = command_record.read_confirmations(folder)
    summaries = compare_configs(group_runs(read_runs(study, folder)))
    added: dict[str, Trial] = {}
    has_lead = False
    for verdict in decide_conditions(summaries, stored=stored):
        configs, earlier = verdict.configs, verdict.confirmations
        if not any(_find_trial(config, requested) for config in configs):
            continue
        has_lead |= bool(earlier)
        planned: list[tuple[Pair, Runs]] = []
        for confirmation in earlier:
            pair = Pair(confirmation.leader, confirmation.baseline)
            is_requested = all(_find_trial(row, requested) for row in pair)
            if is_requested or not confirmation.is_complete:
                planned.append((pair, confirmation.stored.runs))
        if new := _plan_new(study, folder, verdict):
            planned.append(new)
        for pair, runs in planned:
            has_lead = True
            rows = [_repeat(trial, runs) for trial in _announce(pair, requested)]
            if rows and new and pair is new[0] and not dry_run:
                _store(folder, configs, pair, runs, rows)
            for trials in zip(*rows, strict=True):
                added.update((trial_id(trial), trial) for trial in trials)
    if not has_lead:
        printing.print_stderr("no clear lead to confirm")
    return list(added.values())


def _plan_new(study: Study, folder: Path, verdict: Verdict) -> tuple[Pair, Runs] | None:
    """Return a condition's untested pair, and runs that had no part in its choice."""
    configs, earlier, result = (
        list(verdict.configs),
        verdict.confirmations,
        verdict.result,
    )
    if verdict.interrupted:
        return None
    if len(configs) == 2 and not earlier:
        # Release 0.10.0 may have run the new seeds, which these two rows then share.
        seeds = {trial.seed for trial in study.trials}
        if all(config.group.seeds >= seeds for config in configs):
            configs = [select_seeds(config, seeds) for config in configs]
    options = forms.read_options(study.tables)
    tests_all = bool(options and options.contenders)
    tests_all |= any(trial.contends for trial in study.trials)
    if result.basis is Basis.SIMULATED_SEEDS and result.rival and result.baseline:
        speedup = result.speedup or 1.0
        has_lead = max(speedup, 1 / speedup) >= 1 + TOLERANCE
        pair = Pair(result.rival, result.baseline) if has_lead or tests_all else None
    else:
        expected = _find_expected_samples(study, folder, configs)
        pair = choose_pair(configs, earlier, expected, tests_all=tests_all)
    if pair is None:
        return None
    seen = [run.trial for row in pair for run in row.compared.runs]
    seen_seeds = {trial.seed for trial in seen}
    first_seed = study.trials[0].seed - study.trials[0].repeat
    repeats = count(1 + max(trial.repeat for trial in seen))
    runs = ((repeat, first_seed + repeat) for repeat in repeats)
    unseen = (run for run in runs if run[1] not in seen_seeds)
    return pair, tuple(islice(unseen, NEW_SEEDS))


def _find_expected_samples(
    study: Study, folder: Path, configs: Sequence[ConfigSummary]
) -> dict[str, ExpectedSamples]:
    """Return the samples that the rows needed in their searches."""
    places, expected = TrialLocator(folder), {}
    for part in problem_parts.split_study(study):
        piloted = resolve.read_searches(part.tables)
        requested = {trial_id(trial): trial for trial in part.trials}
        for config in configs:
            planned = _find_trial(config, requested)
            # Only the stored trial has the form that its probes chose.
            trial = read_trial(places.of(planned)) if planned else None
            if trial and (samples := read_searched_samples(trial, piloted)):
                expected[config.trial.config_id] = samples
    return expected


def read_searched_samples(
    trial: Trial, piloted: Sequence[protocols.Search] = ()
) -> ExpectedSamples | None:
    """Return those of a trial's search, if that had the same batch and target."""
    own = trial.choice.search if trial.choice else None
    if own and own.mean_epochs:
        return ExpectedSamples(own.mean_epochs, len(own.epochs))
    if not trial.protocol or trial.origins.get("rate") not in ("searched", "pilot"):
        return None
    search = searches.find_pilot_search(trial, piloted) if piloted else None
    protocol = protocols.find_for(trial)
    if search is None and trial.measure.targets == protocol.measure["target"]:
        search = searches.find_search(trial, protocol)
        if not (
            search and trial.tuning and trial.tuning.fingerprint == search.protocol
        ):
            return None
    if search is None or not 0.0 < search.epochs < search.budget:
        return None
    growth = searches.compare_batches(trial, search)
    is_near = max(growth, 1 / growth) <= MAX_BATCH_FACTOR
    return ExpectedSamples(search.epochs, search.seeds) if is_near else None


def _announce(pair: Pair, requested: Mapping[str, Trial]) -> list[Trial]:
    """Print a pair, and return a requested trial of each row, if both have one."""
    leader, baseline = pair
    names = f"{leader.name} against {baseline.name} ({name_condition(leader)})"
    trials = [trial for row in pair if (trial := _find_trial(row, requested))]
    if len(trials) < len(pair):
        printing.print_stderr(
            f"cannot confirm {names}, because an earlier command ran one of them: "
            "give that command's --add or --set algorithm.kind again"
        )
        return []
    printing.print_stderr(f"confirming {names} on {NEW_SEEDS} new seeds")
    return trials


def _store(
    folder: Path,
    configs: Sequence[ConfigSummary],
    pair: Pair,
    runs: Runs,
    trials: Sequence[Sequence[Trial]],
) -> None:
    leader, baseline = (
        (row.trial.id, *map(trial_id, own))
        for row, own in zip(pair, trials, strict=True)
    )
    known = tuple(config.trial.id for config in configs)
    record = ConfirmationRecord(leader, baseline, tuple(runs), known)
    try:
        with lock_records(folder):
            command_record.add_confirmation(folder, record)
    except OSError as error:
        raise results_folder.unwritable_error(folder, error) from None


def _find_trial(config: ConfigSummary, requested: Mapping[str, Trial]) -> Trial | None:
    ids = (run.trial.id for run in config.group.runs)
    return next((requested[name] for name in ids if name in requested), None)


def _repeat(trial: Trial, runs: Runs) -> list[Trial]:
    return [structs.replace(trial, repeat=repeat, seed=seed) for repeat, seed in runs]


def _list_largest(study: Study) -> list[Trial]:
    ranks = max(trial.mpi_ranks for trial in study.trials)
    return [trial for trial in study.trials if trial.mpi_ranks == ranks]

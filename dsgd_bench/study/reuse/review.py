"""Application of the `rule` of reuse to a results folder, before its trials run.

A stale trial is moved to `STALE`, and then counts as missing. It returns to its place
when a later command has its conditions again. The folder's other trials on the same
problem are reviewed too, because a report would rank them with the command's own.
"""

from collections import Counter, defaultdict
from collections.abc import Hashable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from msgspec import structs

from dsgd_bench.config import inputs
from dsgd_bench.config.identity import trial_id
from dsgd_bench.io import printing
from dsgd_bench.io.phrases import inflect, join_names, pluralize
from dsgd_bench.io.trial_folder import TrialFolder
from dsgd_bench.plugins import loader
from dsgd_bench.problems import first_rank
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.trial import Study, Trial
from dsgd_bench.study.reuse import rule, workloads
from dsgd_bench.study.reuse.rule import Venue
from dsgd_bench.study.reuse.superseding import STALE, move_aside, restore
from dsgd_bench.trace import checkpoint, pending, trials
from dsgd_bench.trace.trials import PILOT_RUNS, PROBES, SEARCHES, TrialLocator

NOUNS = {PROBES: "probe", SEARCHES: "search run", PILOT_RUNS: "pilot run"}

_reviewed: dict[Path, tuple[Venue, bool | None]] = {}
"""The folders that this command has judged, so that it repeats none twice. Each has its
venue and whether models were requested, or None if its trial was not."""

disturbed_repeats: list[TrialFolder] = []
"""The latest repeats of this command, in any batch, that were all disturbed again."""


@dataclass
class Review:
    """The ids of the stale and of the restored trials, and lines for the user."""

    stale: set[str] = field(default_factory=set)
    restored: set[str] = field(default_factory=set)
    lines: list[str] = field(default_factory=list)


def begin_command(study: Study, results: Path) -> Study:
    """Forget earlier commands, and return the study with the inputs that it had there.

    Inside an MPI job, this is collective.
    """
    _reviewed.clear()
    disturbed_repeats.clear()
    rule.forget()
    if not (study.tables and any(trial.sources for trial in study.trials)):
        return study
    workloads.forget()
    loader.reload_outdated(digest for x in study.trials for digest in x.sources)

    def read_arguments() -> dict[tuple[str, str], bool]:
        folder = results / study.name
        found = (*trials.find(folder), *trials.find(folder / PILOT_RUNS))
        finished = (trials.read_trial(x) for x in found if x.ready.exists())
        return inputs.classify_arguments(filter(None, finished))

    inputs.keep_arguments(first_rank.read_once(read_arguments))
    return structs.replace(study, trials=inputs.with_inputs(study.trials))


def review(planned: Sequence[Trial], folder: Path, venue: Venue) -> None:
    """Move aside the stale trials of a study's folder, restore others, and say so.

    Raises
    ------
    ConfigError
        See `rule.find_change`.
    TraceError
        If a trial cannot be moved.
    """
    examples = {(_identify_problem(x), x.optimizer.kind): x for x in reversed(planned)}
    for trial in examples.values():
        workloads.describe(trial)  # while the problem is cached, and no rank waits
    for line in _review(planned, folder, venue, dry_run=False).lines:
        printing.print_stderr(line)


def review_all_stages(study: Study, results: Path, venue: Venue) -> None:
    """Apply `review` to the runs of all stages, before a plan has chosen its trials."""
    folder = results / study.name
    found = _review(study.trials, folder, venue, dry_run=False, are_examples=True)
    for line in found.lines:
        printing.print_stderr(line)


def review_for_jobs(
    planned: Sequence[Trial], folder: Path, machine: Machine, *, dry_run: bool
) -> Review:
    """Return and announce the trials that jobs must run again; raise as `review`.

    The jobs move them aside, so the earlier answer stays while they are queued. Only a
    return to earlier conditions takes effect at once, because it may need no job.
    """
    venue = Venue(machine, is_remote=True)
    result = _review(planned, folder, venue, dry_run=True)
    if result.restored and not dry_run:
        result = _review(planned, folder, venue, dry_run=False)
    for line in result.lines:
        printing.print_stderr(line)
    return result


def _review(
    planned: Sequence[Trial],
    folder: Path,
    venue: Venue,
    *,
    dry_run: bool,
    are_examples: bool = False,
) -> Review:
    examples = {_identify_problem(trial): trial for trial in reversed(planned)}
    parents = [folder / PROBES, folder / SEARCHES, folder]
    if are_examples:
        planned, parents = (), [folder / PILOT_RUNS, *parents]
    places, result = TrialLocator(folder), Review()
    own = {places.of(trial).path: trial for trial in planned}
    undecided: list[TrialFolder] = []
    reviewer = _FolderReview(venue, dry_run, result)
    for parent in parents:
        reviewer.find_earlier(parent)
        for place, trial in _pair_with_trials(parent, own, examples, venue):
            if reviewer.judge(place, trial, is_planned=place.path in own):
                undecided.append(place)
    result.lines += reviewer.describe()
    # The forms and omissions of trials that never ran follow from the other runs.
    for place in undecided if reviewer.has_changed else ():
        if dry_run or move_aside(place, lambda x: not x.ready.exists()):
            result.stale.add(place.name)
    if result.stale and not dry_run and folder.name not in NOUNS:
        pending.update_list(folder, planned)
    return result


def _identify_problem(trial: Trial) -> Hashable:
    return workloads.identify(trial), trial.network is None, trial.compute.device


def _pair_with_trials(
    parent: Path, own: dict[Path, Trial], examples: dict[Hashable, Trial], venue: Venue
) -> list[tuple[TrialFolder, Trial]]:
    """Return the places in a folder, each with a trial of today's on its problem."""
    pairs = {path: trial for path, trial in own.items() if path.parent == parent}
    for found in (*trials.find(parent), *trials.find(parent / STALE)):
        path = parent / found.name
        is_direct = found.path == path or found.path.is_relative_to(parent / STALE)
        # A race asks for a review before each of its many small batches.
        is_known = path in pairs or _reviewed.get(path.absolute(), [None])[0] == venue
        stored = trials.read_trial(found) if is_direct and not is_known else None
        if stored is None:
            continue
        example = examples.get(_identify_problem(stored))
        # An edit gives new ids, but until a plan has its trials, the old ones answer.
        for other in () if own or example else examples.values():
            if workloads.find_edited_input(other, stored):
                example = other
        if example:
            pairs[path] = example
    return [(TrialFolder(path), trial) for path, trial in pairs.items()]


class _FolderReview:
    """The review of the runs in a study's folder and its subfolders."""

    def __init__(self, venue: Venue, dry_run: bool, result: Review) -> None:
        self._venue, self._dry_run, self._result = venue, dry_run, result
        self._changes: dict[Path, tuple[str, bool]] = {}
        self._restored: list[Path] = []
        self._earlier: dict[Path, list[TrialFolder]] = defaultdict(list)

    def find_earlier(self, parent: Path) -> None:
        """Look up the runs that could return to their places in a folder."""
        for found in reversed(trials.find(parent / STALE)):
            self._earlier[parent / found.name].append(found)

    @property
    def has_changed(self) -> bool:
        """Whether any run has been exchanged for one with other results."""
        changes = {change for change, _ in self._changes.values()}
        return bool(self._restored or changes - {rule.UNSAVED})

    def judge(self, place: TrialFolder, trial: Trial, *, is_planned: bool) -> bool:
        """Apply the rule to one place; return whether it holds only a decision."""
        state = self._venue, trial.measure.save_models if is_planned else None
        known = _reviewed.get(place.path.absolute())
        if known == state or (known and not is_planned and known[0] == self._venue):
            return False
        if not self._dry_run:
            _reviewed[place.path.absolute()] = state
        name = trial_id(trial) if is_planned else place.name
        has_run, change = place.ready.exists() or checkpoint.find(place.path), ""
        if has_run:
            change = rule.find_change(trial, place, self._venue)
            if not change:
                self._complete_record(place, trial)
                return False
            is_stale = partial(rule.find_change, trial, venue=self._venue)
            if not (self._dry_run or move_aside(place, is_stale, STALE)):
                return False  # another process is running it
            self._changes[place.path] = change, is_planned
            self._result.stale.add(name)
        for earlier in self._earlier[place.path]:
            if not rule.find_change(trial, earlier, self._venue):
                is_finished = earlier.ready.exists()
                if self._dry_run or restore(earlier, place):
                    self._restored.append(place.path)
                    self._changes.pop(place.path, None)
                    if is_finished:
                        self._result.stale.discard(name)
                        self._result.restored.add(name)
                return False
        return not has_run and place.job.exists() and not place.has_failed

    def _complete_record(self, place: TrialFolder, trial: Trial) -> None:
        """Give a run of an earlier release today's record, to notice later edits."""
        if trial.sources and not self._dry_run:
            workloads.complete(trial, place)

    def describe(self) -> Iterator[str]:
        """Yield lines that say how many runs are moved, and why."""
        by_change = defaultdict(list)
        for path, (change, _) in self._changes.items():
            by_change[change].append(path)
        verb = "the jobs move" if self._dry_run else "moved"
        for change, paths in by_change.items():
            are_planned = all(self._changes[path][1] for path in paths)
            effect = "must run again" if are_planned else "cannot count"
            runs = _count_runs(paths).replace(" ", " stored ", 1)
            yield (
                f"dsgd-bench: {runs} {effect}, because {change}; "
                f"{verb} the {inflect('result', len(paths))} to {_name_stale(paths)}"
            )
        if paths := self._restored:
            yield (
                f"dsgd-bench: {'would restore' if self._dry_run else 'restored'} "
                f"{_count_runs(paths)} of today's conditions from {_name_stale(paths)}"
            )


def _count_runs(paths: Sequence[Path]) -> str:
    """Return "7 probes and 1 trial", or the like."""
    counts = Counter(NOUNS.get(path.parent.name, "trial") for path in paths)
    return join_names([pluralize(count, noun) for noun, count in counts.items()])


def _name_stale(paths: Sequence[Path]) -> str:
    parent, *others = {path.parent for path in paths}
    return f"{STALE} in their folders" if others else str(parent / STALE)

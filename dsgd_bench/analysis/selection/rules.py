"""The rules by which the trials of earlier commands join those of the latest one.

The latest command defines the experiment. Earlier ones add sizes, repeats and
algorithms to it, but no other settings, and no code that has been edited since.

- Earlier trials are left out if they have another problem, data file, target, gradient
  time, learning rate, budget, slowdown, network or protocol. So are those with the same
  ranks on another number of nodes, and those that differ in ``forms.contenders``.
- In one size and condition, a race stands alone. A later command without a race
  replaces it, unless that command asks only for rows and seeds of the race.
- An interrupted command is left out once a later one asks for only a part of it.
- A new run replaces an earlier one with the same seed.
- After an edit of a plug-in, or a change of one algorithm's settings, only the earlier
  trials of that algorithm are left out. If all-reduce has thereby become over 10 %
  slower, the answer doubts a rival's win.
- A command without a finished trial, such as one whose job is queued, leaves the
  earlier answer in place.

The selection applies to the answer, the key figures, the warnings and ``winners`` in
``summary.json``. All trials stay in ``summary.csv``, the other figures, ``--verbose``
and the FOM lines of ``report``.
"""

from collections import defaultdict
from collections.abc import Callable, Hashable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import IntEnum
from functools import cached_property
from itertools import chain

from dsgd_bench.analysis import labels
from dsgd_bench.analysis.metrics.run_record import TrialInfo
from dsgd_bench.config import problem_rule
from dsgd_bench.config.cells.forms import FORMS
from dsgd_bench.spec import communication
from dsgd_bench.spec.cell import Omission
from dsgd_bench.spec.forms import DROP_STRAGGLERS
from dsgd_bench.spec.own_batch import REPLACED_KEYS, list_replaced_keys
from dsgd_bench.trace.command_record import TRAINING_HASH

CELL_KEYS = ("algorithm.", "ranks", "network.allreduce.", labels.RECOVERY_KEY)
"""Prefixes of the settings that belong to an algorithm or a size. A machine profile has
separate all-reduce parameters for each size."""

UNWRITTEN_KEYS = (
    "problem.inputs",
    "compute.inputs",
    "measure.target.",
    "network.",
    "protocol",
    labels.ENV_PREFIX,
    problem_rule.KEYS[0],
)
"""Prefixes of the settings that can change although the study's tables do not."""

SCALED_KEYS = (
    "optimizer.lr",
    "optimizer.momentum",
    "optimizer.nesterov",
    "optimizer.reference_batch",
    "budget.",
)
"""Prefixes of the settings that an unknown study may have derived from the size."""

SLOWDOWN_KEYS = ("slowdown.", labels.FAILURES_PREFIX)

PARAMETERS_KEY, LINK_RATE_KEY = "compute.parameters", "slowdown.links.bandwidth"

FORM_SETTINGS = (*REPLACED_KEYS, communication.KEY, DROP_STRAGGLERS, "buckets")
"""The algorithm settings that the table [forms] may choose anew for each size."""


class Progress(IntEnum):
    """How far a requested trial has come; see `trace.pending` for the two lists."""

    UNLISTED = 0
    PENDING = 1
    SUBMITTED = 2
    STARTED = 3
    OMITTED = 4
    ENDED = 5


@dataclass(frozen=True)
class Candidate:
    """A requested trial.

    Attributes
    ----------
    trial : TrialInfo
        Its settings, with the nodes that it ran on, if they are known.
    plugins : mapping of str to str
        The file or module of each of its plug-ins, by the hash of the code.
    """

    trial: TrialInfo
    plugins: Mapping[str, str]
    progress: Progress

    @property
    def algorithm(self) -> tuple[str, str]:
        """The algorithm's name and file, which all its forms and versions share."""
        name, _, digest = self.trial.algorithm.partition("@")
        return name, self.plugins.get(digest, "")

    @property
    def row(self) -> str:
        """The name of the algorithm of which it is a form."""
        form_of = self.trial.facts.form_of if self.trial.facts else ""
        return form_of or self.algorithm[0]

    @property
    def column(self) -> Hashable:
        """The size and the condition, which it shares with its rivals."""
        trial = self.trial
        markers = map(trial.factors.get, (PARAMETERS_KEY, labels.CONDITION_KEY))
        return trial.ranks, trial.slowdown, *markers

    @cached_property
    def configuration(self) -> Hashable:
        """All settings but the seed."""
        return frozenset(self.trial.factors.items())


@dataclass(frozen=True)
class Request:
    """The trials of one command; see `command_record.Command` and `Viewpoint`."""

    candidates: Sequence[Candidate]
    settings: Mapping[str, str] = field(default_factory=dict)
    zipped: tuple[str, ...] = ()
    joins_slowdowns: bool = False
    omissions: tuple[Omission, ...] = ()

    @property
    def has_run(self) -> bool:
        """Whether any of its trials has ended."""
        return any(x.progress is Progress.ENDED for x in self.candidates)

    @property
    def has_contenders(self) -> bool:
        """Whether it had the ``--contenders`` of 0.13.0, which searched its rates."""
        return any(x.trial.choice and x.trial.choice.role for x in self.candidates)

    def has_same_study(self, other: "Request") -> bool:
        """Return whether both studies are known, and agree in their common tables."""
        common = self.settings.keys() & other.settings.keys()
        return bool(common) and all(
            self.settings[x] == other.settings[x] for x in common
        )

    def has_same_training(self, other: "Request") -> bool:
        """Return whether both studies are known, and differ at most in conditions."""
        if TRAINING_HASH not in self.settings.keys() & other.settings.keys():
            return False
        common = {TRAINING_HASH, FORMS} & self.settings.keys() & other.settings.keys()
        return all(self.settings[x] == other.settings[x] for x in common)

    def agrees_on_contenders(self, other: "Request") -> bool:
        """Return whether both commands or neither had ``--contenders``."""
        # The written rates of a challenge make no row a contender, despite the option.
        if FORMS in self.settings and self.settings[FORMS] == other.settings.get(FORMS):
            return True
        return self.has_contenders == other.has_contenders

    def has_other_placement(self, other: "Request") -> bool:
        """Return whether the commands have put equally many ranks on other nodes."""
        own, others = (
            {
                (x.trial.ranks, x.trial.nodes)
                for x in request.candidates
                if x.trial.nodes
            }
            for request in (self, other)
        )
        common_ranks = dict(own).keys() & dict(others).keys()
        return common_ranks != dict(own & others).keys()


def select_trials(requests: Sequence[Request]) -> list[TrialInfo]:
    """Return the trials of the first request, and the older ones that join them."""
    selected, _ = _join_requests(requests)
    return [candidate.trial for candidate in selected]


def list_revised(requests: Sequence[Request]) -> set[str]:
    """Return the ids of the trials whose algorithm has since got other settings."""
    selected, comparable = _join_requests(requests)
    current = {candidate.configuration for candidate in selected}
    return {x.trial.id for x in comparable if x.configuration not in current}


def _join_requests(
    requests: Sequence[Request],
) -> tuple[list[Candidate], list[Candidate]]:
    """Return the selected trials, and all earlier ones of the latest experiment."""
    latest, *earlier = requests
    matching = []
    for request in earlier:
        if request.has_same_study(latest):
            latest = replace(latest, settings={**request.settings, **latest.settings})
        is_alike = request.agrees_on_contenders(latest)
        if is_alike and not request.has_other_placement(latest):
            matching.append(_list_matching(request, latest))

    selected, later = list(latest.candidates), [latest.candidates]
    comparable: list[Candidate] = []
    for index, candidates in enumerate(matching):
        if any(_narrows(command, candidates) for command in later):
            continue
        kept = _without_dropped(candidates, matching[index + 1 :], later)
        kept = _without_other_races(kept, selected)
        kept = _without_edited_code(_without_other_links(kept, selected), selected)
        selected += _list_additions(
            kept, selected, has_forms="forms" in latest.settings
        )
        selected = _with_roles(selected, kept)
        later.append(candidates)
        comparable += kept
    return selected, comparable


def _narrows(command: Sequence[Candidate], earlier: Sequence[Candidate]) -> bool:
    """Return whether a command asks for only a part of an interrupted one."""
    own_ids = {x.trial.id for x in command}
    states = {x.progress for x in earlier if x.trial.id not in own_ids}
    is_finished = all(state >= Progress.OMITTED for state in states)
    if not command or is_finished or Progress.SUBMITTED in states:
        return False

    def list_parts(candidates: Sequence[Candidate]) -> set[Hashable]:
        cells = {(x.column, x.row) for x in candidates}
        return {*cells, *(x.trial.seed for x in candidates)}

    return list_parts(command) < list_parts(earlier)


def _without_other_races(
    candidates: Sequence[Candidate], selected: Sequence[Candidate]
) -> list[Candidate]:
    """Drop the trials that would join a race, or bring a race to other trials."""
    columns = _group(selected, lambda x: x.column)
    closed = {x.column for x in selected if x.trial.is_raced}
    for column, own in _group(candidates, lambda x: x.column).items():
        rows, seeds = {x.configuration for x in own}, {x.trial.seed for x in own}
        is_covered = all(
            x.configuration in rows and x.trial.seed in seeds for x in columns[column]
        )
        if not is_covered and any(x.trial.is_raced for x in own):
            closed.add(column)
    return [x for x in candidates if x.column not in closed]


def _with_roles(
    selected: Sequence[Candidate], earlier: Sequence[Candidate]
) -> list[Candidate]:
    """Give the selected trials the roles that their rows have in an earlier race."""
    cells = {x.configuration: x.trial.cell for x in earlier if x.trial.is_raced}
    result = []
    for candidate in selected:
        cell = cells.get(candidate.configuration) if cells else None
        trial = replace(candidate.trial, cell=cell) if cell else None
        result.append(replace(candidate, trial=trial) if trial else candidate)
    return result


def _without_dropped(
    candidates: Sequence[Candidate],
    earlier: Sequence[Sequence[Candidate]],
    later: Sequence[Sequence[Candidate]],
) -> list[Candidate]:
    """Drop the trials of a command that never started, and are not missed.

    A trial is missed while its column has begun or is pending. That ends when one of
    the `later` commands requests its configuration, or defines the column anew: with
    every row that this command and the `earlier` ones have started there.
    """
    if all(x.progress >= Progress.SUBMITTED for x in candidates):
        return list(candidates)
    requested = {x.configuration for command in later for x in command}
    later_rows = [_list_rows(command) for command in later]
    started = [x for x in chain(candidates, *earlier) if x.progress >= Progress.STARTED]
    started_rows = _list_rows(started)
    kept = []
    for candidate in candidates:
        column = candidate.column
        is_replaced = candidate.configuration in requested or any(
            rows[column] and rows[column] >= started_rows[column] for rows in later_rows
        )
        is_awaited = started_rows[column] or candidate.progress is Progress.PENDING
        if candidate.progress >= Progress.SUBMITTED or (is_awaited and not is_replaced):
            kept.append(candidate)
    return kept


def _list_rows(candidates: Sequence[Candidate]) -> defaultdict[Hashable, set[str]]:
    """Return the rows of each column."""
    rows = defaultdict(set)
    for candidate in candidates:
        rows[candidate.column].add(candidate.row)
    return rows


def _list_matching(request: Request, latest: Request) -> list[Candidate]:
    """Return the trials whose settings the latest command has, in any of its cells."""
    is_same_study = request.has_same_study(latest)
    ignored: tuple[str, ...] = CELL_KEYS
    if is_same_study:
        ignored += latest.zipped
    elif request.has_same_training(latest):
        # Equal tables gave the rates and budgets, so a challenge may have its own.
        ignored += SCALED_KEYS
    elif not request.settings:
        # Without any record, an added slowdown looks like a corrected one.
        ignored += SCALED_KEYS if latest.settings else SCALED_KEYS + SLOWDOWN_KEYS
    if request.joins_slowdowns and latest.joins_slowdowns:
        ignored += SLOWDOWN_KEYS

    def describe(trial: TrialInfo, own_keys: tuple[str, ...]) -> Hashable:
        return frozenset(
            (key, value)
            for key, value in trial.fixed_factors.items()
            if not key.startswith(ignored + own_keys)
            and (key.startswith(UNWRITTEN_KEYS) or not is_same_study)
        )

    current: dict[tuple[str, ...], set[Hashable]] = {}
    matching = []
    for candidate in request.candidates:
        own_keys = list_replaced_keys(candidate.trial.factors)
        if own_keys not in current:
            current[own_keys] = {describe(x.trial, own_keys) for x in latest.candidates}
        if describe(candidate.trial, own_keys) in current[own_keys]:
            matching.append(candidate)
    return matching


def _without_other_links(
    candidates: Sequence[Candidate], selected: Sequence[Candidate]
) -> list[Candidate]:
    """Drop the large messages if their throttling or probing has changed since."""
    large = [x for x in selected if x.trial.factors.get(PARAMETERS_KEY)]
    by_size = _group(large, lambda x: x.trial.ranks)
    kept = []
    for candidate in candidates:
        trial = candidate.trial
        successors = _list_successors(candidate, by_size[trial.ranks])
        # A listed rate is a condition of its own.
        unlisted = [x for x in successors if x.trial.cell.addition != "condition"]
        rates = {x.trial.factors[LINK_RATE_KEY] for x in unlisted}
        has_other_rate = rates and trial.factors[LINK_RATE_KEY] not in rates
        has_other_rate = has_other_rate and trial.cell.addition != "condition"
        is_replaced = any(
            x.trial.algorithm == trial.algorithm
            and _is_probed(x) != _is_probed(candidate)
            for x in successors
        )
        if not (trial.factors.get(PARAMETERS_KEY) and (has_other_rate or is_replaced)):
            kept.append(candidate)
    return kept


def _is_probed(candidate: Candidate) -> bool:
    choice = candidate.trial.choice
    return choice is not None and choice.needs_probes


def _list_successors(
    candidate: Candidate, later: Sequence[Candidate]
) -> list[Candidate]:
    """Return the trials that may replace one: a result gives way only to a result."""
    if candidate.progress is Progress.ENDED:
        return [x for x in later if x.progress is Progress.ENDED]
    return list(later)


def _without_edited_code(
    candidates: Sequence[Candidate], selected: Sequence[Candidate]
) -> list[Candidate]:
    """Drop the trials that use another version of a selected trial's plug-in file."""
    current: dict[str, str] = {}
    for candidate in selected:
        current.update(candidate.plugins)
    kept = []
    for candidate in candidates:
        plugins = candidate.plugins
        other_files = {plugins[digest] for digest in plugins.keys() - current.keys()}
        if other_files.isdisjoint(current.values()):
            kept.append(candidate)
    return kept


def _list_additions(
    candidates: Sequence[Candidate], selected: Sequence[Candidate], *, has_forms: bool
) -> list[Candidate]:
    """Return the trials of an earlier command that add a seed, size or algorithm."""
    by_algorithm = _group(selected, lambda x: x.algorithm)
    by_configuration = _group(selected, lambda x: x.configuration)
    additions = []
    for algorithm, earlier in _group(candidates, lambda x: x.algorithm).items():
        is_revised = _is_revised(earlier, by_algorithm[algorithm], has_forms=has_forms)
        for candidate in earlier:
            runs = by_configuration[candidate.configuration]
            seeds = {run.trial.seed for run in _list_successors(candidate, runs)}
            if candidate.trial.seed not in seeds and (runs or not is_revised):
                additions.append(candidate)
    return additions


def _is_revised(
    earlier: Sequence[Candidate], later: Sequence[Candidate], *, has_forms: bool
) -> bool:
    """Return whether later commands have changed the settings of one algorithm."""
    before, after = (_list_variants(x, has_forms=has_forms) for x in (earlier, later))
    # A command that has only more variants, or only fewer, has changed none.
    return any(before[key] - after[key] and after[key] - before[key] for key in before)


def _list_variants(
    candidates: Sequence[Candidate], *, has_forms: bool
) -> dict[Hashable, set[Hashable]]:
    """Return the configurations of each cell, and the settings that all sizes share."""
    variants: dict[Hashable, set[Hashable]] = defaultdict(set)
    for candidate in candidates:
        trial = candidate.trial
        variants[candidate.column].add(candidate.configuration)
        if trial.ranks > 1:
            variants["shared"].add(_omit_form(trial) if has_forms else trial.label)
    return variants


def _omit_form(trial: TrialInfo) -> Hashable:
    """Return the algorithm's settings that all its forms share."""
    return frozenset(
        (key, value)
        for key, value in trial.fixed_factors.items()
        if key.startswith("algorithm.")
        and key.removeprefix("algorithm.") not in FORM_SETTINGS
    )


def _group(
    candidates: Sequence[Candidate], key: Callable[[Candidate], Hashable]
) -> defaultdict[Hashable, list[Candidate]]:
    groups = defaultdict(list)
    for candidate in candidates:
        groups[key(candidate)].append(candidate)
    return groups

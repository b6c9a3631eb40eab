"""The rules by which the trials of earlier commands join those of the latest one.

The latest command defines the experiment. Earlier ones add sizes, repeats and
algorithms to it, but no other settings, and no code that has been edited since.
"""

from collections import defaultdict
from collections.abc import Callable, Hashable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property

from dsgd_bench.analysis import labels
from dsgd_bench.analysis.metrics.run_record import TrialInfo
from dsgd_bench.config import problem_rule
from dsgd_bench.spec.own_batch import list_replaced_keys

CELL_KEYS = ("algorithm.", "ranks", "network.allreduce.", labels.RECOVERY_KEY)
"""Prefixes of the settings that belong to an algorithm or a size. A machine profile has
separate all-reduce parameters for each size."""

UNWRITTEN_KEYS = (
    "problem.inputs",
    "compute.inputs",
    "measure.target.",
    "network.",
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


@dataclass(frozen=True)
class Candidate:
    """A requested trial.

    Attributes
    ----------
    trial : TrialInfo
        Its settings, with the nodes that it ran on, if they are known.
    plugins : mapping of str to str
        The file or module of each of its plug-ins, by the hash of the code.
    is_largest_only : bool
        Whether its study has such trials only at the largest size.
    """

    trial: TrialInfo
    plugins: Mapping[str, str]
    is_largest_only: bool = False

    @property
    def algorithm(self) -> tuple[str, str]:
        """The algorithm's name and file, which all its forms and versions share."""
        name, _, digest = self.trial.algorithm.partition("@")
        return name, self.plugins.get(digest, "")

    @cached_property
    def configuration(self) -> Hashable:
        """All settings but the seed."""
        return frozenset(self.trial.factors.items())


@dataclass(frozen=True)
class Request:
    """The trials of one command; see `command_record.Command`."""

    candidates: Sequence[Candidate]
    settings: Mapping[str, str] = field(default_factory=dict)
    zipped: tuple[str, ...] = ()

    def has_same_study(self, other: "Request") -> bool:
        """Return whether both studies are known, and agree in their common tables."""
        common = self.settings.keys() & other.settings.keys()
        return bool(common) and all(
            self.settings[x] == other.settings[x] for x in common
        )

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
    latest, *earlier = requests
    matching = []
    for request in earlier:
        if request.has_same_study(latest):
            latest = replace(latest, settings={**request.settings, **latest.settings})
        if not request.has_other_placement(latest):
            matching.append(_list_matching(request, latest))
    largest = max(x.trial.ranks for xs in (latest.candidates, *matching) for x in xs)

    selected = list(latest.candidates)
    for candidates in matching:
        kept = [
            candidate
            for candidate in _without_other_links(candidates, selected)
            if candidate.trial.ranks == largest or not candidate.is_largest_only
        ]
        selected += _list_additions(_without_edited_code(kept, selected), selected)
    return [candidate.trial for candidate in selected]


def _list_matching(request: Request, latest: Request) -> list[Candidate]:
    """Return the trials whose settings the latest command has, in any of its cells."""
    is_same_study = request.has_same_study(latest)
    ignored: tuple[str, ...] = CELL_KEYS
    if is_same_study:
        ignored += latest.zipped
    elif not request.settings:
        # Without any record, an added slowdown looks like a corrected one.
        ignored += SCALED_KEYS if latest.settings else SCALED_KEYS + SLOWDOWN_KEYS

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
    """Drop the condition with large messages if its throttling has changed since."""
    large = [x for x in selected if x.trial.factors.get(PARAMETERS_KEY)]
    by_size = _group(large, lambda x: x.trial.ranks)
    kept = []
    for candidate in candidates:
        trial = candidate.trial
        rates = {x.trial.factors[LINK_RATE_KEY] for x in by_size[trial.ranks]}
        has_other_rate = rates and trial.factors[LINK_RATE_KEY] not in rates
        if not (trial.factors.get(PARAMETERS_KEY) and has_other_rate):
            kept.append(candidate)
    return kept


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
    candidates: Sequence[Candidate], selected: Sequence[Candidate]
) -> list[Candidate]:
    """Return the trials of an earlier command that add a seed, size or algorithm."""
    by_algorithm = _group(selected, lambda x: x.algorithm)
    by_configuration = _group(selected, lambda x: x.configuration)
    additions = []
    for algorithm, earlier in _group(candidates, lambda x: x.algorithm).items():
        is_revised = _is_revised(earlier, by_algorithm[algorithm])
        for candidate in earlier:
            runs = by_configuration[candidate.configuration]
            seeds = {run.trial.seed for run in runs}
            if candidate.trial.seed not in seeds and (seeds or not is_revised):
                additions.append(candidate)
    return additions


def _is_revised(earlier: Sequence[Candidate], later: Sequence[Candidate]) -> bool:
    """Return whether later commands have changed the settings of one algorithm."""
    before, after = _list_variants(earlier), _list_variants(later)
    # A command that has only more variants, or only fewer, has changed none.
    return any(before[key] - after[key] and after[key] - before[key] for key in before)


def _list_variants(candidates: Sequence[Candidate]) -> dict[Hashable, set[Hashable]]:
    """Return the configurations of each cell, and the forms that all sizes share."""
    variants: dict[Hashable, set[Hashable]] = defaultdict(set)
    for candidate in candidates:
        trial = candidate.trial
        variants[trial.ranks, trial.slowdown].add(candidate.configuration)
        if trial.ranks > 1 and not candidate.is_largest_only:
            variants["forms"].add(trial.label)
    return variants


def _group(
    candidates: Sequence[Candidate], key: Callable[[Candidate], Hashable]
) -> defaultdict[Hashable, list[Candidate]]:
    groups = defaultdict(list)
    for candidate in candidates:
        groups[key(candidate)].append(candidate)
    return groups

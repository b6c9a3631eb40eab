"""The names of a study's conditions, and the further ones at its largest size.

``[large_messages]`` moves a large model's bytes, at one or several link rates. Each
table of ``[conditions]`` changes the undisturbed configurations in any other way.
"""

import math
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from msgspec import structs

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.config import naming, sweep
from dsgd_bench.config.cells import forms, protocols
from dsgd_bench.config.identity import trial_id
from dsgd_bench.config.sweep import Table
from dsgd_bench.errors import ConfigError
from dsgd_bench.slowdowns.facts import slowdown_facts
from dsgd_bench.spec import schema
from dsgd_bench.spec.cell import CellSpec
from dsgd_bench.spec.forms import LargeMessagesSpec
from dsgd_bench.spec.trial import SlowdownSpec, Trial, format_bit_rate

LARGE_MESSAGES, CONDITIONS = "large_messages", "conditions"

LARGE_MESSAGES_NAME = "large messages"

SIZE_KEYS = (("compute", "parameters"), ("network", "wire_bytes"))
"""Keys that give all trials a message size, and so replace the default condition."""

CONDITION_KEYS = ("problem.shards", "compute", "slowdown", "failures")
"""The keys that a table of ``[conditions]`` may set; the others choose the sources."""

MAX_NAME_LENGTH = 60

Excluded = tuple[Trial, str]


class DerivedCondition(NamedTuple):
    """The changes to an undisturbed configuration, and the cell of its trials."""

    changes: Table
    cell: CellSpec


class FurtherConditions(NamedTuple):
    """The tables from which a study derives conditions; see `read_further`."""

    large: LargeMessagesSpec | None
    named: Sequence[DerivedCondition]
    has_own_size: bool
    is_frozen: bool

    def derive(self, plain: Trial) -> list[DerivedCondition]:
        """Return the conditions that follow from a configuration's trial."""
        communicates = plain.ranks > 1 and not ALGORITHMS[plain.algorithm.kind].control
        if not (is_undisturbed(plain) and communicates):
            return []
        large = self._derive_large_messages(plain, self.large) if self.large else ()
        return [*large, *self.named]

    def omits(self, plain: Trial) -> bool:
        """Return whether a configuration serves only to derive others from it."""
        return bool(self.large and self.large.alone) and is_undisturbed(plain)

    def _derive_large_messages(
        self, plain: Trial, options: LargeMessagesSpec
    ) -> Iterator[DerivedCondition]:
        is_emulated = plain.compute.mode == "emulated"
        has_ballast = is_emulated and not self.has_own_size
        size = {"parameters": options.parameters, "seconds": options.seconds}
        ballast: Table = {"compute": size} if has_ballast else {}
        rates = options.listed_rates
        if options.has_default and has_ballast:
            links = _throttle(options.default_rate) if options.throttled else {}
            cell = CellSpec(LARGE_MESSAGES_NAME, "large_messages")
            yield DerivedCondition(ballast | links, cell)
        elif options.has_default and options.throttled is not False:
            # Without a throttle, the model's own messages make no further condition.
            is_emulated_size = plain.compute.parameters or (
                plain.network and plain.network.wire_bytes
            )
            if not (is_emulated_size or self.is_frozen):
                rates = (options.default_rate, *rates)
        for rate in rates:
            name = f"{LARGE_MESSAGES_NAME} at {format_bit_rate(rate)}"
            cell = CellSpec(
                name if has_ballast else "", "large_messages", addition="condition"
            )
            yield DerivedCondition(ballast | _throttle(rate), cell)


def _throttle(rate: float) -> Table:
    return {"slowdown": {"links": {"bandwidth": rate}}}


def is_undisturbed(trial: Trial) -> bool:
    """Return whether a trial has neither a kind of slowdown nor slow links."""
    return trial.slowdown.kind == "none" and not trial.slowdown.links.label


def read_options(tables: Table) -> LargeMessagesSpec | None:
    """Return the table ``[large_messages]``, if the study has such a condition.

    Raises
    ------
    ConfigError
        If it has an unknown key or an invalid value.
    """
    if LARGE_MESSAGES not in tables:
        return None
    options: LargeMessagesSpec = schema.read_value(
        tables[LARGE_MESSAGES], LargeMessagesSpec, LARGE_MESSAGES
    )
    if options.bandwidth == () or 0 in options.listed_rates:
        raise ConfigError(
            f"{LARGE_MESSAGES}.bandwidth must list rates above 0, such as [1e9, 1e10]"
        )
    if _writes_size(tables) and not options.listed_rates:
        return None
    return options if options.parameters else None


def _writes_size(tables: Table) -> bool:
    return any(
        isinstance(table, dict) and key in table
        for section, key in SIZE_KEYS
        for table in sweep.alternatives(tables.get(section))
    )


def read_further(tables: Table) -> FurtherConditions:
    """Return the conditions that a study derives from its undisturbed configurations.

    Raises
    ------
    ConfigError
        If one of their tables is invalid.
    """
    named = tables.get(CONDITIONS, {})
    if not (
        isinstance(named, dict) and all(isinstance(x, dict) for x in named.values())
    ):
        raise ConfigError(
            f'{CONDITIONS} must have named tables: write [{CONDITIONS}."NAME"]'
        )
    form_options = forms.read_options(tables)
    return FurtherConditions(
        read_options(tables),
        [_read_condition(name, changes) for name, changes in named.items()],
        has_own_size=_writes_size(tables)
        or bool(form_options and form_options.large_problem),
        is_frozen=not protocols.takes_additions(tables),
    )


def _read_condition(name: str, changes: Table) -> DerivedCondition:
    where = f"the condition {name!r:.80}"
    if not (0 < len(name) <= MAX_NAME_LENGTH and name.isprintable()) or "," in name:
        raise ConfigError(
            f"{where} needs another name: use 1 to {MAX_NAME_LENGTH} printable "
            "characters without a comma"
        )
    keys = [".".join(path) for path, _ in sweep.leaves(changes)]
    if not keys:
        raise ConfigError(f"{where} changes nothing: give it a key, or remove it")
    for key in keys:
        if not key.startswith(tuple(f"{allowed}." for allowed in CONDITION_KEYS)):
            raise ConfigError(
                f"{where} sets {key:.80}, but may only set keys of "
                f"{', '.join(CONDITION_KEYS)}: sweep that key in its own table"
            )
    return DerivedCondition(changes, CellSpec(name, "conditions", addition="condition"))


def select_by_overrides(tables: Table, overrides: Table) -> Table:
    """Return overridden tables in which no form or condition defeats an override.

    Overrides that name one algorithm, or slowdowns, get exactly these. Several
    algorithms run as they are named, and in their forms. A gradient time holds for
    large messages too.
    """
    given = dict(sweep.leaves(overrides))
    dropped = set()
    kinds = given.get(("algorithm", "kind"), [])
    if forms.FORMS not in overrides:
        if not isinstance(kinds, list) or len(kinds) == 1:
            dropped |= {forms.FORMS, LARGE_MESSAGES, CONDITIONS}
        elif kinds and isinstance(tables.get(forms.FORMS), dict):
            scope = "all" if LARGE_MESSAGES in overrides else "slowdowns"
            tables = sweep.merge(tables, {forms.FORMS: {"plain": scope}})
    if ("slowdown", "kind") in given:
        dropped |= {LARGE_MESSAGES, CONDITIONS}
    dropped -= overrides.keys()
    if ("axes", "slowdowns") in given:  # it has kept the table only if it names a link
        dropped.discard(LARGE_MESSAGES)
    if "search" not in tables:  # a tuned study has its forms as algorithm tables
        tables = {key: table for key, table in tables.items() if key not in dropped}
    seconds = given.get(("compute", "seconds"))
    if LARGE_MESSAGES not in tables or (LARGE_MESSAGES, "seconds") in given:
        return tables
    if isinstance(seconds, list):
        return tables | {LARGE_MESSAGES: {"parameters": 0}}
    if isinstance(seconds, int | float) and 0 < seconds < math.inf:
        tables = sweep.merge(tables, {LARGE_MESSAGES: {"seconds": seconds}})
    return tables


def with_name(trial: Trial) -> Trial:
    """Return a trial whose condition is named after its slowdown, if it has no name."""
    name = trial.cell.condition or naming.name_condition(trial)
    return structs.replace(trial, cell=structs.replace(trial.cell, condition=name))


def keep_largest(trials: Sequence[Trial]) -> tuple[list[Trial], list[Excluded]]:
    """Exclude the derived conditions at all sizes but the largest."""
    largest = max((trial.mpi_ranks for trial in trials), default=0)
    kept, excluded = [], []
    for trial in trials:
        if trial.cell.table and trial.mpi_ranks < largest:
            is_large = trial.cell.table == LARGE_MESSAGES
            subject = "large messages" if is_large else "further conditions"
            excluded.append((trial, f"{subject} run only at the largest size"))
        else:
            kept.append(trial)
    return kept, excluded


def without_idle_slowdowns(
    trials: Sequence[Trial], excluded: Sequence[Excluded]
) -> list[Trial]:
    """Drop the trials that slow nothing, as with a factor of 1, and so repeat another.

    They also follow the undisturbed trial if the study excludes that.
    """
    idle = [
        x for x in trials if x.slowdown.kind != "none" and not slowdown_facts(x).slows
    ]
    if not idle:
        return list(trials)

    def identify(trial: Trial) -> str:
        slowdown = SlowdownSpec(links=trial.slowdown.links)
        return trial_id(structs.replace(trial, slowdown=slowdown))

    everything = [*trials, *(trial for trial, _ in excluded)]
    known = {identify(trial) for trial in everything if trial.slowdown.kind == "none"}
    repeated = set()
    for trial in idle:
        if identify(trial) in known:
            repeated.add(id(trial))
        known.add(identify(trial))
    return [trial for trial in trials if id(trial) not in repeated]

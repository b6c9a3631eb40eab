"""Short labels of a trial's settings, for tables and figures."""

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any
from zlib import crc32

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.config import naming
from dsgd_bench.host.provenance_lookup import fact as fact  # noqa: PLC0414
from dsgd_bench.plugins import loader
from dsgd_bench.slowdowns import kind_of
from dsgd_bench.slowdowns.stored import slowed_workers
from dsgd_bench.spec.input_file import short_hashes
from dsgd_bench.spec.strict import exact

if TYPE_CHECKING:
    from dsgd_bench.spec.trial import MeasureSpec, SlowdownSpec, Trial

LONGEST = 40
"""Longest text, in characters, that a table shows for a list of strings."""

NETWORK = "network.name"
"""The setting that identifies a simulated network."""


def slowdown(trial: "Trial") -> str:
    """Return the label of the slowdown; "none" if no worker or link is slowed."""
    if not slowed_workers(trial, trial.ranks):
        return trial.slowdown.links.label or "none"
    return naming.slowdown(trial)


def slow_factor(spec: "SlowdownSpec") -> float | None:
    """Return the factor by which a straggler is slower; 1 without slowdown.

    Return None if no single factor describes the slowdown, as with random delays or
    slow links.
    """
    return None if spec.links.label else kind_of(spec).constant


def target(measure: "MeasureSpec") -> str | None:
    """Return the label of the target, or None if there is no target."""
    words = []
    if measure.target_loss is not None:
        words.append(f"loss ≤ {exact(measure.target_loss)}")
    if measure.target_accuracy is not None:
        words.append(f"accuracy ≥ {exact(measure.target_accuracy)}")
    return " or ".join(words) or None


def factors(trial: "Trial") -> dict[str, Any]:
    """Return every setting except seed and repeat: ``{"problem.batch": 32, ...}``.

    The values are not formatted. Two trials have the same configuration if these
    mappings are equal.
    """
    return {
        name: _hashable(value)
        for name, value in trial.flat().items()
        if name not in ("seed", "repeat")
    } | short_hashes(trial.inputs)


def differing(
    factors: Sequence[Mapping[str, Any]],
    but: tuple[str, ...] = ("algorithm.", "slowdown."),
) -> list[str]:
    """Return the names of the settings that vary between trials.

    Network parameters are omitted if the network name and the number of ranks determine
    them. Optimizer settings that differ only for the control are omitted too, so adding
    a control does not change the labels of other algorithms.

    Parameters
    ----------
    factors : sequence of mappings
        The result of `factors` for each trial.
    but : tuple of str
        Prefixes of settings to exclude; by default, those that have their own label.
    """
    return [
        key
        for key in sorted({key for each in factors for key in each})
        if not key.startswith(but)
        and len({each.get(key) for each in factors}) > 1
        and not (key.startswith("network.") and _follows(key, factors))
        and not (key.endswith(".inputs") and _follows_from_settings(key, factors))
        and not (key.startswith("optimizer.") and _only_control_differs(key, factors))
    ]


def _only_control_differs(key: str, factors: Sequence[Mapping[str, Any]]) -> bool:
    """Return whether a setting has one value for controls and one for all others."""
    values = {(_is_control(each), each.get(key)) for each in factors}
    return len(values) == len({control for control, _ in values})


def _is_control(settings: Mapping[str, Any]) -> bool:
    kind = settings.get("algorithm.kind", "")
    builtin = None if loader.is_pinned(kind) else ALGORITHMS.get(kind)
    return builtin is not None and builtin.control


def _follows_from_settings(key: str, factors: Sequence[Mapping[str, Any]]) -> bool:
    """Return whether equal settings always come with equal hashes of input files."""
    section = key.removesuffix("inputs")
    hashes: dict[frozenset[tuple[str, Any]], set[Any]] = {}
    for each in factors:
        settings = (i for i in each.items() if i[0].startswith(section) and i[0] != key)
        hashes.setdefault(frozenset(settings), set()).add(each.get(key))
    return all(len(values) == 1 for values in hashes.values())


def _follows(key: str, factors: Sequence[Mapping[str, Any]]) -> bool:
    """Return whether the network name and rank count determine a network parameter.

    A machine profile has separate all-reduce parameters for each number of ranks.
    """
    names = [(each.get(NETWORK), each.get("ranks")) for each in factors]
    values = {(*name, each.get(key)) for name, each in zip(names, factors, strict=True)}
    return key != NETWORK and len(values) == len(set(names))


def chosen(settings: Mapping[str, Any], names: list[str]) -> str:
    """Format the named settings, omitting unset ones: "8 ranks, alpha 0.1".

    Section prefixes are dropped. Kinds and network names are shown without their key.
    """
    words = []
    for name in names:
        value, short = settings.get(name), name.rpartition(".")[2]
        if value is None or value == "":
            continue
        value = brief(value)
        if name == "ranks":
            words.append(f"{value} ranks")
        else:
            alone = short in ("kind", "by") or name == NETWORK
            words.append(value if alone else f"{short} {value}")
    return ", ".join(words)


def text(value: Any) -> str:
    """Format the value of a setting as short text that is unique to the value."""
    if isinstance(value, float):
        return exact(value)
    if isinstance(value, list | tuple):
        return " ".join(text(item) for item in value)
    return str(value)


def brief(value: Any) -> str:
    """Format like `text`, but shorten a long list of strings to a count and a hash."""
    found = text(value)
    if len(found) <= LONGEST or not isinstance(value, list | tuple):
        return found
    if not all(isinstance(item, str) for item in value):
        return found
    return f"{len(value)} lines {crc32(found.encode()):08x}"


def _hashable(value: Any) -> Any:
    return tuple(map(_hashable, value)) if isinstance(value, list | tuple) else value

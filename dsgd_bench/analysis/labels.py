"""A trial's choices in a few words, for tables and figures."""

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any
from zlib import crc32

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.config import naming
from dsgd_bench.host.provenance_lookup import fact as fact  # noqa: PLC0414
from dsgd_bench.slowdowns import kind_of
from dsgd_bench.slowdowns.stored import slowed_workers
from dsgd_bench.spec import own_code
from dsgd_bench.spec.input_file import short_hashes
from dsgd_bench.spec.strict import exact

if TYPE_CHECKING:
    from dsgd_bench.spec.trial import MeasureSpec, SlowdownSpec, Trial

LONGEST = 40
"""Characters of lines that a table shows."""

NETWORK = "network.name"
"""The factor that tells simulated networks apart."""


def slowdown(trial: "Trial") -> str:
    """Return the slowdown in words; "none" where none of its ranks is there."""
    if not slowed_workers(trial, trial.ranks):
        return trial.slowdown.links.label or "none"
    return naming.slowdown(trial)


def slow_factor(spec: "SlowdownSpec") -> float | None:
    """Return how many times slower a rank computes: 1 without slowdown.

    None where it is random, and where links are slow: no factor says that.
    """
    return None if spec.links.label else kind_of(spec).constant


def target(measure: "MeasureSpec") -> str | None:
    """Return the target in words, or None."""
    words = []
    if measure.target_loss is not None:
        words.append(f"loss ≤ {exact(measure.target_loss)}")
    if measure.target_accuracy is not None:
        words.append(f"accuracy ≥ {exact(measure.target_accuracy)}")
    return " or ".join(words) or None


def factors(trial: "Trial") -> dict[str, Any]:
    """Return every setting but seed and repeat: ``{"problem.batch": 32, ...}``.

    Values, and no text: two trials are of one point if these are equal.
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
    """Return the settings that are not all the same.

    Networks that are told apart by names and ranks need no numbers besides. A control's
    own optimizer settings do not count, so adding one renames no other algorithm.

    Parameters
    ----------
    factors : sequence of mappings
        What `factors` returns, of many trials.
    but : tuple of str
        Begins the names of those that are left out: by default what has a label.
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
    builtin = None if own_code.is_pinned(kind) else ALGORITHMS.get(kind)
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
    """Say whether a number of the networks follows from their names, and the ranks.

    A machine's profile has an all-reduce of its own for every number of ranks.
    """
    names = [(each.get(NETWORK), each.get("ranks")) for each in factors]
    values = {(*name, each.get(key)) for name, each in zip(names, factors, strict=True)}
    return key != NETWORK and len(values) == len(set(names))


def chosen(settings: Mapping[str, Any], names: list[str]) -> str:
    """Return some settings in words: "8 ranks, alpha 0.1"; those not set are left out.

    Names lose their section; kinds and networks speak for themselves.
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
    """Return one setting's value as short text, another one for every other value."""
    if isinstance(value, float):
        return exact(value)
    if isinstance(value, list | tuple):
        return " ".join(text(item) for item in value)
    return str(value)


def brief(value: Any) -> str:
    """Return `text`, but of a file's lines that no table has room for only a hash."""
    found = text(value)
    if len(found) <= LONGEST or not isinstance(value, list | tuple):
        return found
    if not all(isinstance(item, str) for item in value):
        return found
    return f"{len(value)} lines {crc32(found.encode()):08x}"


def _hashable(value: Any) -> Any:
    return tuple(map(_hashable, value)) if isinstance(value, list | tuple) else value

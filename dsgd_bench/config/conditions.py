"""Input conditions of `dsgd-bench recommend`, and the studies that simulate them."""

import itertools
import math
from collections.abc import Container, Mapping, Sequence
from dataclasses import dataclass, fields, replace
from os import PathLike, fspath
from typing import Any

from msgspec import structs

from dsgd_bench import problems, slowdowns
from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.compat.renamed_settings import (
    CONDITIONS,
    former_attributes,
    former_name,
)
from dsgd_bench.config import from_dict, networks, pinning, sweep
from dsgd_bench.config.machine import load
from dsgd_bench.config.shipped import study_file
from dsgd_bench.config.study import read_study
from dsgd_bench.errors import ConfigError
from dsgd_bench.spec.network import DEFAULT, LinkSpec, NetworkSpec, OperationSpec
from dsgd_bench.spec.ranges import (
    AnyNumber,
    Count,
    Duration,
    KnownRate,
    Many,
    Ranks,
    Seconds,
    Slower,
)
from dsgd_bench.spec.strict import read_value
from dsgd_bench.spec.trial import AlgorithmSpec, SlowdownSpec, Study, Trial

STUDY = "recommend"
"""Name of the bundled template study, which defines the default proxy workload."""

MODEL_BYTES = 10**8
"""Default model size on the wire: ResNet-50 in single precision."""

MACHINE = ("ranks", "compute.", "slowdown.", "network.")
"""Prefixes of the keys in a user's study that the conditions replace."""

SAMPLES = 2
"""Minimum number of samples per worker: one batch of the proxy workload."""

SMALL_SET, LARGE_SET = 256, 10_000
"""Default size of the proxy training set, and its minimum size once it is enlarged."""

LARGE_SET_TARGET = 0.6
"""Target loss on the large set, which the proxy model cannot fit as closely."""

STEP_SAMPLES = 8
"""Smallest global batch size at which the proxy workload trains stably."""

VALUES: dict[str, tuple[float, ...]] = {
    "latency": (1e-5, 1e-4, 1e-3, 1e-2),
    "bandwidth": (1e8, 1e9, 1e10, 1e11),
    "slow": (1.0, 2.0, 4.0, 10.0),
    "ranks": (4, 8, 16, 32),
    "bytes": (10**6, 10**7, 10**8, 10**9),
    "gradient_time": (0.01, 0.1, 1.0),
}
"""Conditions that a map can vary, with the default values of each axis."""


VARIATION = 4.0
"""Factor by which `variations` scales a condition up or down."""


@former_attributes(CONDITIONS)
@dataclass(frozen=True, repr=False)
class Conditions:
    """A summary of the machine and the workload for which to recommend an algorithm.

    Parameters
    ----------
    ranks : int
        Number of ranks.
    profile : str or path-like
        Name of a network preset, or path of a machine profile.
    bytes : int, optional
        Model size in bytes. Defaults to 100 MB, or to the size of the model in `study`.
    gradient_time : float
        Time per gradient in seconds.
    slow : float
        Slowdown factor of the first `slow_ranks` workers.
    slow_ranks : int
        Number of stragglers.
    speeds : str or path-like
        File of slowdown factors by time and rank; replaces `slow` and `slow_ranks`.
    latency, bandwidth : float, optional
        Inter-node latency in seconds and bandwidth in bit/s, overriding the profile.
    link_bandwidth : float, optional
        Bandwidth in bit/s of the links of the first `slow_links` ranks.
    slow_links : int
        Number of ranks with a slow link.
    study : str or path-like
        A study whose problem, optimizer, algorithms, budget and target replace the
        proxy workload. Its ranks, gradient times, slowdowns and network are ignored.
    target : float, optional
        Target loss, overriding the study's target.

    Raises
    ------
    ConfigError
        If a parameter has the wrong type or is out of range.
    """

    ranks: Ranks
    profile: str = DEFAULT
    bytes: Many | None = None
    gradient_time: Duration = 0.3
    slow: Slower = 1.0
    slow_ranks: Count = 1
    speeds: str = ""
    latency: Seconds | None = None
    bandwidth: KnownRate | None = None
    link_bandwidth: KnownRate | None = None
    slow_links: Count = 1
    study: str = ""
    target: AnyNumber | None = None

    def __post_init__(self) -> None:
        for field in fields(self):
            name, kind = field.name, field.type
            value = getattr(self, name)
            plain = fspath(value) if isinstance(value, PathLike) else value
            read = read_value(from_dict.builtin(plain), kind, name)
            object.__setattr__(self, name, read)
        if self.bytes is None and not self.study:
            object.__setattr__(self, "bytes", MODEL_BYTES)

    def __repr__(self) -> str:
        values = ((field, getattr(self, field.name)) for field in fields(self))
        shown = [f"{field.name}={x!r}" for field, x in values if x != field.default]
        return f"Conditions({', '.join(shown)})"

    @property
    def slows(self) -> bool:
        """Whether any worker is slow."""
        return bool(self.speeds) or self.slow > 1.0

    def network(self) -> NetworkSpec:
        """Return the profile's network with the overrides of these conditions applied.

        Raises
        ------
        ConfigError
            If the profile does not exist or does not fit the number of ranks, or if
            `latency` or `bandwidth` is given although all ranks are on one node.
        """
        found = networks.named(self.profile, self.ranks)
        changes = {"latency": self.latency, "bandwidth": self.bandwidth}
        given = {name: value for name, value in changes.items() if value is not None}
        if given and self.ranks <= found.ranks_per_node:
            raise ConfigError(
                f"{' and '.join(given)} can only be set for inter-node links, but with "
                f"the profile {self.profile} all {self.ranks} ranks are on one node: "
                f"remove the option, or use more than {found.ranks_per_node} ranks"
            )
        if given:
            found = _with_far(found, structs.replace(found.inter_node, **given))
        return structs.replace(found, wire_bytes=self.bytes or 0)


def _with_far(network: NetworkSpec, far: LinkSpec) -> NetworkSpec:
    """Return a network with a different inter-node latency and bandwidth.

    Measured costs are adjusted to match: bandwidths scale with the link bandwidth, and
    each RMA operation changes by twice the change in latency (a round trip). The
    minimum all-reduce time is only ever reduced, because the simulated rounds already
    account for a higher latency.
    """
    old, measured = network.inter_node, network.allreduce
    times = far.bandwidth / old.bandwidth if old.bandwidth else 1.0
    later = far.latency - old.latency
    operations = {
        kind: OperationSpec(max(0.0, cost.seconds + 2 * later), cost.bandwidth * times)
        for kind, cost in old.operations.items()
    }
    share = 1 + later / (old.latency + old.overhead) if later < 0 else 1.0
    return structs.replace(
        network,
        inter_node=structs.replace(far, operations=operations),
        allreduce=structs.replace(
            measured,
            seconds=measured.seconds * share,
            bandwidth=measured.bandwidth * times,
        ),
    )


def study(asked: Conditions, repeats: int, samples: int = 0) -> Study:
    """Return the study that compares the algorithms under the given conditions.

    Parameters
    ----------
    asked : Conditions
        The conditions to simulate.
    repeats : int
        Number of repetitions of each algorithm.
    samples : int
        Minimum size of the proxy workload's training set.

    Raises
    ------
    ConfigError
        If the conditions cannot be simulated.
    """
    network = asked.network()
    for what, count in (("workers", asked.slow_ranks), ("links", asked.slow_links)):
        if count > asked.ranks:
            raise ConfigError(
                f"{count} slow {what} were requested, but there are only "
                f"{asked.ranks} ranks: request fewer, or use more ranks"
            )
    changes = {
        "study.ranks": asked.ranks,
        "study.repeats": repeats,
        "compute.seconds": asked.gradient_time,
        **_slowdown(asked),
    }
    if asked.link_bandwidth is not None:
        ranks = list(range(asked.slow_links))
        changes["slowdown.links"] = {"ranks": ranks, "bandwidth": asked.link_bandwidth}
    if asked.target is not None:
        changes["measure.target.loss"] = asked.target
    if asked.study:
        found = _with_control(_own_study(asked, changes))
    else:
        found = read_study(STUDY, _stand_in(asked, samples) | changes)
    found = structs.replace(found, former_names=False)  # the ranking is not parsed
    return networks.over(found, lambda _: network)


def _stand_in(asked: Conditions, samples: int) -> dict[str, Any]:
    """Return the overrides that adapt the proxy workload to the number of ranks.

    A map that varies the number of ranks passes `samples`, the minimum size of the
    training set, so that all of its cells train on the same problem.
    """
    if not samples and SAMPLES * asked.ranks < STEP_SAMPLES:
        return {"problem.batch": math.ceil(STEP_SAMPLES / asked.ranks)}
    samples = max(SAMPLES * asked.ranks, samples)
    if samples <= SMALL_SET:
        return {}
    return {
        "problem.samples": max(LARGE_SET, samples),
        "measure.target.loss": LARGE_SET_TARGET,
    }


def _is_control(trial: Trial) -> bool:
    return ALGORITHMS[trial.algorithm.kind].control


def _with_control(study: Study) -> Study:
    """Return the study with a control that uses the reference algorithm's optimizers.

    If the study has no reference algorithm, its first algorithm is used instead.

    Raises
    ------
    ConfigError
        If the study has only controls.
    """
    others = without_control(study).trials
    if not others:
        raise ConfigError(
            f"{study.path} has only the control, which is never recommended: add an "
            "algorithm that communicates"
        )
    if len(others) < len(study.trials):
        return study
    references = (t for t in others if ALGORITHMS[t.algorithm.kind].reference)
    model = next(references, others[0])
    controls = (_as_control(t) for t in others if t.algorithm == model.algorithm)
    return structs.replace(study, trials=(*others, *controls))


def _as_control(trial: Trial) -> Trial:
    """Return the trial with the control in place of its algorithm."""
    control = next(name for name in ALGORITHMS if ALGORITHMS[name].control)
    return structs.replace(
        trial,
        algorithm=AlgorithmSpec(control),
        plugin_facts=None,  # the slowdowns of `Conditions` are built in
        inputs=tuple(each for each in trial.inputs if each.section != "algorithm"),
    )


def without_control(study: Study) -> Study:
    """Return the study without the trials of its control."""
    trials = tuple(trial for trial in study.trials if not _is_control(trial))
    return structs.replace(study, trials=trials)


def _own_study(asked: Conditions, changes: Mapping[str, Any]) -> Study:
    """Return the user's study, with its machine settings replaced by the conditions.

    Raises
    ------
    ConfigError
        If the study cannot be read, or its trials cannot be ranked against each other.
    """
    own, ours = read_study(asked.study), load(study_file(STUDY))
    tables = own.tables | {name: ours[name] for name in ("compute", "slowdown")}
    tables.pop("network", None)
    zipped = [
        [key for key in keys if not key.removeprefix("study.").startswith(MACHINE)]
        for keys in tables["study"].get("zip", [])
    ]
    tables["study"] = tables["study"] | {"zip": [keys for keys in zipped if keys]}
    if asked.target is not None:  # clear first, so that no accuracy target remains
        tables = sweep.override(tables, {"measure.target": []})
    name = f"recommend-{own.name}"
    found = read_study(structs.replace(own, name=name, tables=tables), changes)
    first = found.trials[0]
    for table in ("problem", "budget", "measure"):
        if any(getattr(each, table) != getattr(first, table) for each in found.trials):
            raise ConfigError(
                f"{own.path} sweeps its {table}, but algorithms can only be ranked on "
                f"a single {table}: keep one value, or use dsgd-bench simulate"
            )
    if first.measure.target_loss is None and first.measure.target_accuracy is None:
        raise ConfigError(
            f"{own.path} has no target by which to rank algorithms: add "
            "measure.target, or give a target loss with --target"
        )
    return found


def _slowdown(asked: Conditions) -> dict[str, Any]:
    """Return the study overrides that inject the stragglers."""
    if not asked.speeds:
        ranks = list(range(asked.slow_ranks))
        return {"slowdown.ranks": ranks, "slowdown.factor": asked.slow}
    lines = pinning.pinned(asked.speeds, None, ("slowdown", "speeds"))
    try:
        slowdowns.kind_of(SlowdownSpec("recorded", speeds=tuple(lines)))
    except ConfigError as error:
        raise ConfigError(f"{asked.speeds}: {error}") from None
    recorded = {"kind": "recorded", "speeds": lines}
    return {"slowdown": {"ranks": [], "factor": 1.0, **recorded}}


def variations(asked: Conditions) -> list[Conditions]:
    """Return three variants of the conditions for a sensitivity check.

    Two have gradients that are `VARIATION` times faster and slower. The third removes
    the stragglers, or adds one if there are none. The network is not varied, because a
    uniformly slower network is equivalent to faster gradients.
    """
    slow = 1.0 if asked.slows else VARIATION
    return [
        replace(asked, gradient_time=asked.gradient_time / VARIATION),
        replace(asked, gradient_time=asked.gradient_time * VARIATION),
        replace(asked, slow=slow, slow_ranks=1, speeds=""),
    ]


def slower(asked: Conditions, other: Conditions) -> float:
    """Return an upper bound on the ratio of run times, `other` to `asked`.

    The result is at least 1.
    """
    slow = 1.0 if asked.slows else other.slow
    return max(1.0, slow * other.gradient_time / asked.gradient_time)


def ending(study: Study, seconds: float) -> Study:
    """Return the study with every trial's time budget capped at `seconds`."""

    def ended(trial: Trial) -> Trial:
        first = min(seconds, trial.budget.seconds or seconds)
        budget = structs.replace(trial.budget, seconds=first)
        return structs.replace(trial, budget=budget)

    return structs.replace(study, trials=tuple(map(ended, study.trials)))


def map_of(
    asked: Conditions, axes: Mapping[str, Sequence[float]], repeats: int
) -> Study:
    """Return the study for a map: a grid over two conditions, with the others fixed.

    Parameters
    ----------
    asked : Conditions
        The base conditions.
    axes : mapping
        Values of each varied condition, by name. An empty sequence selects the defaults
        in `VALUES` plus the value in `asked`.
    repeats : int
        Number of repetitions of each algorithm.

    Raises
    ------
    ConfigError
        If a cell cannot be simulated, or `slow` is varied although `speeds` is given.
    """
    if asked.speeds and "slow" in axes:
        raise ConfigError(
            f"{asked.speeds} already sets the slowdown of each worker, so a map cannot "
            "vary it: remove --speeds or the axis slow"
        )
    asked = on_map(asked, axes)
    values = {name: given or _around(asked, name) for name, given in axes.items()}
    samples = SAMPLES * int(max(values.get("ranks", [0])))
    cells = [
        study(
            replace(asked, **dict[str, Any](zip(values, each, strict=True))),
            repeats,
            samples,
        )
        for each in itertools.product(*values.values())
    ]
    trials = tuple(trial for cell in cells for trial in cell.trials)
    # The results folder is named as in earlier versions, so that its trials are found.
    name = "-".join((cells[0].name, *(former_name(axis, CONDITIONS) for axis in axes)))
    return structs.replace(cells[0], name=name, trials=trials, tables={})


def on_map(asked: Conditions, axes: Container[str]) -> Conditions:
    """Return the conditions with the model size filled in if it is one of the axes."""
    if asked.bytes or "bytes" not in axes:
        return asked
    trial = study(asked, 1).trials[0]
    problem = problems.make(trial.problem, trial.seed)
    return replace(asked, bytes=problem.dimension * problem.dtype.itemsize)


def _around(asked: Conditions, name: str) -> Sequence[float]:
    """Return the default values of an axis, including the value in `asked`."""
    own = getattr(asked, name)
    if own is None:  # not overridden, so use the profile's value
        own = getattr(asked.network().inter_node, name)
    return sorted({*VALUES[name], own})

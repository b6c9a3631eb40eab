"""Validation of a trial: incompatible settings, and settings that have no effect."""

from collections.abc import Iterator
from operator import attrgetter

from dsgd_bench import algorithms, slowdowns
from dsgd_bench.config import network_checks
from dsgd_bench.errors import ConfigError
from dsgd_bench.io.trial_folder import TRACE
from dsgd_bench.spec.strict import keys_of
from dsgd_bench.spec.trial import BudgetSpec, Trial

PLACE = ("device", "precision")
"""Keys of [compute] that apply in every mode."""

SHARED = ("lr", "clip", "weight_decay", "schedule", "raw_lr")
ADAM = ("beta1", "beta2", "epsilon")
"""Keys of [optimizer] that apply to all optimizers, and only to Adam and AdamW."""

EFFECTIVE: dict[str, tuple[str, dict[str, tuple[str, ...]]]] = {
    "problem.shards": ("by", {"dirichlet": ("alpha",)}),
    "compute": (
        "mode",
        {
            "measured": PLACE,
            "emulated": ("seconds", "distribution", "variation", *PLACE),
            "resampled": ("trace", *PLACE),
        },
    ),
    "slowdown": ("kind", {}),  # each kind declares its own settings
    "optimizer": (
        "kind",
        {
            "sgd": ("momentum", "nesterov", *SHARED),
            "adam": (*ADAM, *SHARED),
            "adamw": (*ADAM, *SHARED),
        },
    ),
    "optimizer.schedule": (
        "kind",
        {
            "step": ("at", "factor"),
            "cosine": ("length",),
            "warmup-step": ("at", "factor", "warmup"),
        },
    ),
}
"""Table -> (selector key, {selector value: other keys that then have an effect})."""


def check(trial: Trial) -> None:
    """Reject a trial that no machine can run, or that has settings with no effect.

    Raises
    ------
    ConfigError
        If a check fails. The message names the key and suggests a fix.
    """
    rules = (
        _without_effect,
        _optimizer,
        _plain,
        _clipping,
        _servers,
        _slowdown,
        _times,
        _precision,
        _links,
        *network_checks.RULES,
        _ends,
    )
    for rule in rules:
        for broken, sentence in rule(trial):
            if broken:
                raise ConfigError(sentence)
    algorithms.ALGORITHMS[trial.algorithm.kind].graphs(
        trial.algorithm.settings, trial.ranks
    )


def _without_effect(trial: Trial) -> Iterator[tuple[object, str]]:
    for name, (decider, effective) in EFFECTIVE.items():
        spec = attrgetter(name)(trial)
        choice = getattr(spec, decider)
        counting = effective.get(choice, ())
        if name == "slowdown":
            counting = (*slowdowns.KINDS[choice].settings, "links")
        for key, (_, default) in keys_of(type(spec)).items():
            counts = key == decider or key in counting
            yield (
                not counts and getattr(spec, key) != default,
                f"{name}.{key} has no effect when {name}.{decider} is {choice}: "
                f"remove it, or choose another {decider}",
            )


def _optimizer(trial: Trial) -> Iterator[tuple[object, str]]:
    o, s = trial.optimizer, trial.optimizer.schedule
    yield (
        o.nesterov and not o.momentum,
        "optimizer.nesterov needs momentum: set optimizer.momentum above 0",
    )
    yield (
        s.kind == "step" and not s.at,
        "optimizer.schedule.at is missing for kind step: list the epochs at which the "
        "learning rate drops",
    )
    yield (
        list(s.at) != sorted(set(s.at)),
        "optimizer.schedule.at must be strictly increasing: sort the epochs and "
        "remove duplicates",
    )
    yield (
        s.kind == "cosine" and not s.length,
        "optimizer.schedule.length is missing for kind cosine: set it to a positive "
        "number of epochs",
    )
    yield (
        s.kind == "warmup-step" and not s.warmup,
        "optimizer.schedule.warmup is missing for kind warmup-step: set it to a "
        "positive number of epochs",
    )


def _plain(trial: Trial) -> Iterator[tuple[object, str]]:
    o, kind = trial.optimizer, trial.algorithm.kind
    extras = {
        "optimizer.kind": o.kind != "sgd",
        "optimizer.momentum": o.momentum,
        "optimizer.clip": o.clip,
        "optimizer.weight_decay": o.weight_decay,
        "optimizer.schedule": o.schedule.kind != "constant",
    }
    asked = [key for key, value in extras.items() if value]
    yield (
        "plain" in algorithms.ALGORITHMS[kind].traits and asked,
        f"algorithm {kind} needs plain SGD: remove {' and '.join(asked)}",
    )
    yield (
        {"own-momentum", "sgd"} & algorithms.ALGORITHMS[kind].traits
        and o.kind != "sgd",
        f"algorithm {kind} needs SGD: remove optimizer.kind, or add "
        'optimizer = { kind = "sgd" } to the table of this algorithm',
    )
    yield (
        "own-momentum" in algorithms.ALGORITHMS[kind].traits and o.momentum,
        f"algorithm {kind} has its own momentum: remove optimizer.momentum, or add "
        "optimizer = { momentum = 0 } to the table of this algorithm",
    )


def _clipping(trial: Trial) -> Iterator[tuple[object, str]]:
    kind = trial.algorithm.kind
    algorithm = algorithms.ALGORITHMS[kind]
    servers = algorithm.servers(trial.algorithm.settings, trial.ranks)
    yield (
        {"own-momentum", "sgd"} & algorithm.traits and trial.optimizer.clip,
        f"algorithm {kind} does not support clipping, because its update has terms "
        "besides the gradient: remove optimizer.clip, or add optimizer = { clip = 0 } "
        "to the table of this algorithm",
    )
    yield (
        servers > 1 and not algorithm.local_steps and trial.optimizer.clip,
        f"optimizer.clip needs the norm of the full gradient, but it is sharded over "
        f"{servers} servers: set algorithm.servers to 1, or remove optimizer.clip",
    )


def _servers(trial: Trial) -> Iterator[tuple[object, str]]:
    algorithm = algorithms.ALGORITHMS[trial.algorithm.kind]
    servers = algorithm.servers(trial.algorithm.settings, trial.ranks)
    workers = trial.ranks - servers
    yield (
        workers < 1,
        f"algorithm.servers is {servers} but study.ranks is {trial.ranks}, which "
        f"leaves no worker: set algorithm.servers to at most {trial.ranks - 1}",
    )
    beyond = [rank for rank in trial.slowdown.ranks if workers <= rank < trial.ranks]
    yield (
        beyond,
        f"slowdown.ranks contains rank {max(beyond, default=0)}, which is a server of "
        f"{trial.algorithm.kind} and computes no gradients: use worker ranks, from 0 "
        f"to {workers - 1}",
    )


def _slowdown(trial: Trial) -> Iterator[tuple[object, str]]:
    s, c = trial.slowdown, trial.compute
    missing = slowdowns.kind_of(s).missing
    yield (
        c.mode == "emulated" and not c.seconds,
        "compute.seconds is missing for mode emulated: set it to the time per gradient",
    )
    yield (
        any(rank >= trial.ranks for rank in s.ranks),
        f"slowdown.ranks contains rank {max(s.ranks, default=0)} but study.ranks is "
        f"{trial.ranks}: use ranks from 0 to {trial.ranks - 1}",
    )
    yield (
        len(set(s.ranks)) < len(s.ranks),
        "slowdown.ranks contains a rank twice: remove the duplicate",
    )
    yield (
        missing,
        f"slowdown.{missing} is missing for kind {s.kind}: set it above 0",
    )
    yield (
        s.kind != "none" and s.mode == "minimum" and c.mode == "measured",
        "slowdown.mode minimum needs compute.mode emulated: set compute.mode to "
        "emulated, or slowdown.mode to added",
    )


def _times(trial: Trial) -> Iterator[tuple[object, str]]:
    c = trial.compute
    yield (
        c.distribution != "constant" and not c.variation,
        f"compute.variation is missing for distribution {c.distribution}: set it to a "
        "positive coefficient of variation (standard deviation divided by mean)",
    )
    yield (
        c.distribution == "constant" and c.variation,
        "compute.variation has no effect when compute.distribution is constant: remove "
        "it, or choose lognormal or gamma",
    )
    yield (
        c.mode == "resampled" and not c.trace,
        f"compute.trace is missing for mode resampled: set it to the {TRACE} of a "
        "real run",
    )


def _precision(trial: Trial) -> Iterator[tuple[object, str]]:
    c = trial.compute
    reduced = c.precision != "float32"
    yield (
        reduced and c.device == "cpu",
        f"compute.precision {c.precision} needs compute.device cuda: set the device, "
        "or remove compute.precision",
    )
    yield (
        reduced and trial.problem.dtype != "float32",
        f"compute.precision {c.precision} needs a float32 model, but problem.dtype "
        f"is {trial.problem.dtype}: remove one of them",
    )


def _links(trial: Trial) -> Iterator[tuple[object, str]]:
    links = trial.slowdown.links
    ends = [tuple(map(int, pair.split("-"))) for pair in links.pairs]
    named = {*links.ranks, *(rank for pair in ends for rank in pair)}
    beyond = [rank for rank in named if rank >= trial.ranks]
    yield (
        beyond,
        f"slowdown.links contains rank {max(beyond, default=0)} but study.ranks is "
        f"{trial.ranks}: use ranks from 0 to {trial.ranks - 1}",
    )
    yield (
        any(one == other for one, other in ends),
        "slowdown.links.pairs links a rank to itself: use two different ranks, as in "
        '["0-1", "1-2"]',
    )
    yield (
        len(set(links.ranks)) < len(links.ranks)
        or len({frozenset(pair) for pair in ends}) < len(ends),
        "slowdown.links contains a rank or a pair twice: remove the duplicate",
    )
    yield (
        named and not links.seconds and not links.bandwidth,
        "slowdown.links has neither seconds nor bandwidth: set at least one, such as "
        "bandwidth = 20e6 for 20 Mbit/s",
    )


def _ends(trial: Trial) -> Iterator[tuple[object, str]]:
    measure = trial.measure
    yield (
        trial.budget == BudgetSpec(),
        "study.budget is empty: set at least one of seconds, steps, samples, epochs",
    )
    yield (
        None not in (measure.target_loss, measure.target_accuracy),
        "measure.target has both loss and accuracy: choose one",
    )

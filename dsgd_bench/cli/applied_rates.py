"""The note on a written learning rate or momentum that is scaled or completed."""

from collections import defaultdict
from collections.abc import Iterator, Sequence

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.analysis.display_names import name_kind
from dsgd_bench.config.cells import problem_parts, resolve
from dsgd_bench.config.rate_scaling import scale_optimizer
from dsgd_bench.io.phrases import pluralize
from dsgd_bench.spec.trial import Study, Trial


def describe(study: Study) -> Iterator[str]:
    """Yield a line for each written setting that is not applied just as it is."""
    is_written = [trial.origins.get("rate") == "written" for trial in study.trials]
    for part in problem_parts.split_study(study) if any(is_written) else ():
        lacks_rate = resolve.is_open(part.tables, resolve.LR)
        lacks_momentum = resolve.is_open(part.tables, resolve.MOMENTUM)
        settings: dict[tuple[float, float | None], list[Trial]] = defaultdict(list)
        for trial in part.trials:
            spec = trial.optimizer
            if trial.origins.get("rate") == "written":
                momentum = spec.momentum if spec.kind == "sgd" else None
                settings[spec.lr, momentum].append(trial)
        for (lr, momentum), trials in settings.items():
            is_scaled = any(_apply(trial) != f"{lr:.3g}" for trial in trials)
            line = f"the learning rate {lr:g} is applied as {_list_rates(trials)}"
            if momentum is not None:
                line += f", with momentum {momentum:g}"
            if momentum == resolve.DEFAULT_MOMENTUM and lacks_momentum:
                yield f"{line}, which is the default of optimizer.momentum"
            elif is_scaled or lacks_rate:
                yield line


def _apply(trial: Trial) -> str:
    algorithm = ALGORITHMS[trial.algorithm.kind]
    workers = trial.ranks - algorithm.servers(trial.algorithm.settings, trial.ranks)
    return f"{scale_optimizer(trial, workers, algorithm).lr:.3g}"


def _list_rates(trials: Sequence[Trial]) -> str:
    """Return the rates at each size; the algorithms with another one are named."""
    phrases = []
    for ranks in sorted({trial.mpi_ranks for trial in trials}):
        names: dict[str, set[str]] = defaultdict(set)
        own = [trial for trial in trials if trial.mpi_ranks == ranks]
        first: dict[str, str] = {}
        for trial in sorted(own, key=lambda trial: trial.step_batch):
            rate, name = _apply(trial), name_kind(trial.algorithm.kind)
            is_form = first.setdefault(name, rate) != rate
            names[rate].add("larger batches" if is_form else name)
        lowest, *others = sorted(names, key=float)
        phrase = f"{lowest} on {pluralize(ranks, 'rank')}"
        listed = [f"{rate} for {', '.join(sorted(names[rate]))}" for rate in others]
        phrases.append(f"{phrase} ({'; '.join(listed)})" if listed else phrase)
    return ", ".join(phrases)

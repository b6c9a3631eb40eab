"""The first lines of an answer: what was trained, how it was timed, and the machine."""

from collections.abc import Mapping, Sequence
from pathlib import PurePath
from typing import Any

from dsgd_bench.analysis import labels
from dsgd_bench.analysis.comparison import ConfigSummary
from dsgd_bench.analysis.emulated_model import find_emulated_model
from dsgd_bench.io.phrases import join_names, pluralize
from dsgd_bench.report.answer.grid import Column
from dsgd_bench.report.tables.numbers import (
    format_number,
    format_percent,
    format_range,
    format_si,
)
from dsgd_bench.spec.model_size import format_count

MODEL_NAMES = {
    "mlp": "a perceptron",
    "diluted-digits": "a perceptron",
    "softmax": "a softmax regression",
    "logistic": "a logistic regression",
    "quadratic": "a quadratic function",
    "torch": "a PyTorch model",
}
"""Names of the kinds of problem; any other keeps its kind."""

MAX_PROBLEMS = 2
"""Number of problems that are named; more are counted."""


def _list_rows(columns: Sequence[Column]) -> list[ConfigSummary]:
    rows = [row for column in columns for row in column.verdict.rows]
    return [row for row in rows if row.can_win] or rows


def describe_training(columns: Sequence[Column]) -> str:
    """Return the model, the data, the target, the tuning and the gradients' timing."""
    rows = _list_rows(columns)
    plain = [row for row in rows if labels.PARAMETERS_KEY not in row.trial.factors]
    problems = list(dict.fromkeys(map(_name_problem, plain or rows)))
    subject = join_names(problems)
    if len(problems) > MAX_PROBLEMS:
        subject = f"{len(problems)} problems"
    parts = [subject[0].upper() + subject[1:]]
    if targets := sorted({row.trial.target for row in rows if row.trial.target}):
        targets = [f"training {x}" if x.startswith("loss") else x for x in targets]
        parts += [f"to {join_names(targets, 'or')}", *_describe_tuning(rows)]
    sentences = [", ".join(parts) + ".", _describe_gradients(plain or rows)]
    if not plain:
        sentences.append(describe_padding(columns, names_gradients=False))
    return " ".join(filter(None, sentences))


def _name_problem(config: ConfigSummary) -> str:
    settings = config.trial.factors
    kind = str(settings.get("problem.kind", "")).partition("@")[0]
    name = MODEL_NAMES.get(kind, f"the problem {kind}".rstrip())
    model_bytes = config.group.first.traffic.model_bytes
    is_resized = settings.get(labels.PARAMETERS_KEY) or settings.get(
        "network.wire_bytes"
    )
    if model_bytes and not is_resized:
        itemsize = 8 if settings.get("problem.dtype") == "float64" else 4
        name += f" ({model_bytes // itemsize:,} parameters)"
    if workload := settings.get("problem.workload"):  # it ignores problem.data
        function = str(workload).partition("@")[0].rpartition(":")[2]
        return f"{name} from the workload {function}"
    data = _name_data(settings)
    return f"{name} on {data}" if data else name


def _name_data(settings: Mapping[str, Any]) -> str:
    if settings.get("problem.kind") == "diluted-digits":
        return "diluted digits"
    if file := settings.get("problem.file"):
        return PurePath(str(file)).name
    data = PurePath(str(settings.get("problem.data") or "")).name
    return "generated data" if data == "generated" else data


def _describe_tuning(rows: Sequence[ConfigSummary]) -> list[str]:
    tuned = {bool(row.group.tuning) for row in rows}
    if any(tuned):
        return ["tuned" if all(tuned) else "partly tuned"]
    is_piloted = all(row.has_pilot_rate for row in rows)
    parts = ["at the pilot's learning rates" if is_piloted else "untuned"]
    epochs = [row.compared.median(lambda run: run.target.epochs) for row in rows]
    if any(epochs):
        passes = format_range([format_number(count) for count in epochs if count])
        parts.append(f"after {passes} passes over the data")
    return parts


def _describe_gradients(rows: Sequence[ConfigSummary]) -> str:
    """Return whether the times of the gradients were measured or emulated."""
    is_simulated = rows[0].group.first.fabric == "virtual"
    by_mode: dict[str, set[float]] = {}
    for row in rows:
        mode = row.trial.factors.get("compute.mode", "measured")
        by_mode.setdefault(mode, set()).add(row.trial.factors.get("compute.seconds", 0))
    clauses = []
    for mode, seconds in by_mode.items():
        times = _format_times(seconds) if mode == "emulated" else "resampled times"
        if mode == "measured":
            clauses.append("their times are measured")
        elif is_simulated:
            clauses.append(f"take {times} of simulated time")
        else:
            clauses.append(f"padded to {times} by sleep")
    return f"Gradients are real, and {join_names(clauses, 'or')}."


def _format_times(seconds: set[float]) -> str:
    shortest, longest = min(seconds), max(seconds)
    unit, scale = ("ms", 1000) if longest < 1 else ("s", 1)
    ends = dict.fromkeys(f"{scale * end:.3g}" for end in (shortest, longest))
    return f"{' to '.join(ends)} {unit}"


def describe_padding(columns: Sequence[Column], *, names_gradients: bool = True) -> str:
    """Return the emulated size, its network, and whether CPUs limited the steps."""
    runs = [row.group.first for row in _list_rows(columns)]
    models = list(filter(None, map(find_emulated_model, runs)))
    if not models:
        return ""
    sizes = map(format_count, sorted({model.parameters for model in models}))
    rates = {model.bandwidth for model in models}
    hosts = max(model.hosts for model in models)
    network = ""  # if it varies, the table names it
    if not any(rates):
        network = (
            f" between {hosts} hosts" if hosts > 1 else " on one host, with no network"
        )
    elif len(rates) == 1:
        network = f" at {format_si(rates.pop(), 'bit/s')}"
        network += " in software" if models[0].is_throttled else ""
    text = (
        f"Large messages pad the model to {join_names(list(sizes), 'or')}"
        f" parameters{network}."
    )
    seconds = {model.gradient_seconds for model in models}
    if names_gradients and all(seconds):
        text += f" Gradients take {_format_times(seconds)}."
    if shares := [x.arithmetic_fraction for x in models if x.has_notable_arithmetic]:
        text += (
            f" Host arithmetic (up to {format_percent(max(shares))} %) may change the"
            " order."
        )
    return text


def describe_machine(columns: Sequence[Column]) -> str:
    """Return the ranks, hosts and network of the largest size, and the repeats."""
    rows = _list_rows(columns)
    largest = max(rows, key=lambda row: (row.trial.ranks, row.trial.nodes))
    run, nodes = largest.group.first, largest.trial.nodes
    text = pluralize(run.trial.ranks, "rank")
    if len({row.trial.ranks for row in rows}) > 1:
        text = f"up to {text}"
    devices = {row.trial.factors.get("compute.device", "cpu") for row in rows}
    hosts = pluralize(nodes, "node") if nodes > 1 else "one host" if nodes else ""
    if run.fabric == "virtual":
        text = f"Simulated: {text} on {hosts}" if hosts else f"Simulated: {text}"
        networks = {row.trial.factors.get(labels.NETWORK_NAME_KEY) for row in rows}
        if len(networks) == 1 and all(networks):
            text += f", with {networks.pop()}"
    else:
        names = sorted("GPUs" if device == "cuda" else "CPUs" for device in devices)
        processors = join_names(names)
        if names == ["CPUs"] and nodes == 1 and run.origin.cores:
            cores = run.origin.cores
            processors = f"{cores:g} {'core' if cores == 1 else 'cores'}"
        text += f" on {processors} of {hosts}" if hosts else f" on {processors}"
        carriers = {x.traffic.network for row in rows for x in row.group.runs}
        if known := sorted(filter(None, carriers)):
            text += f", over {join_names(known, 'or')}"
        elif nodes == 1 and run.provenance.get("transport") == "shared":
            text += ", through shared memory"
    runs = format_range([str(len(row.compared.runs)) for row in rows])
    repeats = "One run each" if runs == "1" else f"Medians of {runs} runs"
    return f"{text[0].upper()}{text[1:]}. {repeats}."

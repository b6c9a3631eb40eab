"""The heading of the answer: what was run, and on which machine."""

from collections.abc import Sequence

from dsgd_bench.analysis.diagnosis.detection import group_by_size
from dsgd_bench.analysis.diagnosis.rings import (
    find_healthy_rate,
    measure_links,
)
from dsgd_bench.analysis.job_size import JobSize
from dsgd_bench.analysis.labels import ENV_PREFIX
from dsgd_bench.analysis.metrics.run_record import RunMetrics
from dsgd_bench.analysis.standard.trial_kinds import has_hours
from dsgd_bench.config.standard import own_model
from dsgd_bench.report.platform import describe_platform
from dsgd_bench.report.tables.numbers import format_number, format_si
from dsgd_bench.spec.model_size import format_count
from dsgd_bench.spec.network import PRESETS
from dsgd_bench.tools.standard.hours.targets import Target

MAX_NAMED_HOSTS = 4
"""Number of hosts up to which all are named; otherwise the first and the last are."""


def describe_benchmark(
    runs: Sequence[RunMetrics], sizes: Sequence[JobSize], target: Target | None = None
) -> str:
    """Return the heading, given the finished runs and the sizes in ascending order."""
    settings = runs[0].trial.factors
    return (
        f"Standard benchmark, version {settings['benchmark.version']}, size"
        f" {settings['benchmark.size']}: {_describe_model(runs[0], target)} per rank,"
        f" {_describe_gradients(runs[0])}."
        f" {describe_machine(runs, sizes, is_full=True)}"
    )


def repeats_options(run: RunMetrics) -> bool:
    """Return whether the user gave a simulated model, its batch and its gradient time.

    The heading of the full report then suffices.
    """
    settings = run.trial.factors
    changed = own_model.list_changed_keys(settings)
    is_given = "problem.batch" in changed and "compute.seconds" in changed
    return run.fabric == "virtual" and own_model.is_own(settings) and is_given


def summarize_model(run: RunMetrics, target: Target | None) -> str:
    """Return the model, the training that its hours assume, and its gradients."""
    gradients = _describe_gradients(run)
    version = run.trial.factors["benchmark.version"]
    model = _describe_model(run, target)
    return f"{model} per rank, {gradients}; benchmark version {version}."


def _describe_model(run: RunMetrics, target: Target | None) -> str:
    settings = run.trial.factors
    size = format_si(run.traffic.model_bytes, "B")
    if total := settings.get("benchmark.total_parameters"):
        size = f"{format_count(total)} parameters, {size} trainable"
    text = f"{own_model.name_model(settings)} ({size})"
    batch = str(settings["problem.batch"])
    if target and target.description:
        text += f" to {target.description} ({target.recipe})"
    elif target and (length := target.tokens_per_sample):
        text += f" for {format_count(target.least_samples * length)} tokens or more"
        batch += " tokens" if length == 1 else f" of {length} tokens each"
    elif target and target.has_samples:
        text += f" for {target.least_samples:,.0f} samples or more"
    return f"{text}, batch {batch}"


def describe_machine(
    runs: Sequence[RunMetrics], sizes: Sequence[JobSize], *, is_full: bool = False
) -> str:
    """Return a sentence on the machine; a full one has the hosts and the link rate."""
    settings = runs[0].trial.factors
    per_node = sorted({x.ranks_per_node for x in sizes if x.nodes}) or [1]
    ranks = "rank" if per_node == [1] else "ranks"
    parts = [f"{' or '.join(map(str, per_node))} {ranks} per node"]
    if runs[0].fabric == "virtual":
        parts.insert(0, f"Simulated on {_name_network(settings)}")
    else:
        parts = [*([_name_hosts(runs)] if is_full else []), *parts, _name_gpus(runs)]
        parts += describe_platform(runs, names_gpu_paths=not has_hours(runs[0].trial))
    if is_full and (links := measure_links(group_by_size(runs).get(sizes[-1], ()))):
        rate = find_healthy_rate(links.values())
        parts.append(f"measured {format_si(rate, 'bit/s')} per rank")
    for key, value in settings.items():
        if key.startswith(ENV_PREFIX):
            parts.append(f"{key.removeprefix(ENV_PREFIX)} = {value}")
    return f"{'; '.join(parts)}."


def _describe_gradients(run: RunMetrics) -> str:
    settings = run.trial.factors
    if seconds := settings["compute.seconds"]:
        text = f"gradients emulated at {format_number(1e3 * seconds)} ms"
        changes = settings.get("benchmark.modified") or ()
        is_published = not any(x.startswith("compute.seconds") for x in changes)
        source = settings["benchmark.source"] if is_published else ""
        if own_model.assumes_gradient_time(settings):
            origin = f" from {source}" if source else ""
            return f"{text} (assumed{origin}; give --gradient-time)"
        return f"{text} (scaled from {source}; see --gradient-time)" if source else text
    if settings["compute.mode"] == "resampled":
        return "gradient times resampled from a trace"
    on_gpu = settings["compute.device"] != "cpu"
    library = "CuPy" if on_gpu else "NumPy"
    if settings["problem.kind"] in ("synthetic", "torch"):
        library = "PyTorch"
    if (precision := settings["compute.precision"]) == "mixed":
        details = run.provenance.get("mixed_precision")
        precision = "mixed precision" + (f" ({details})" if details else "")
    precision = own_model.describe_precision(settings) or precision
    return f"gradients computed with {library} in {precision}"


def _name_network(settings: own_model.Settings) -> str:
    """Return the simulated network, with its bandwidth unless that is the preset's."""
    name: str = settings.get("network.name") or "its own network"
    rate = settings.get("network.inter_node.bandwidth")
    if not rate or (name in PRESETS and rate == PRESETS[name].inter_node.bandwidth):
        return name
    return f"{name} at {format_si(rate * settings['network.rails'], 'bit/s')} per node"


def _name_hosts(runs: Sequence[RunMetrics]) -> str:
    listed = (run.provenance.get("hosts") for run in runs)
    hosts = sorted({str(x) for each in listed if isinstance(each, list) for x in each})
    if len(hosts) > MAX_NAMED_HOSTS:
        return f"{len(hosts)} hosts from {hosts[0]} to {hosts[-1]}"
    return f"Host{'s' * (len(hosts) > 1)} {', '.join(hosts) or 'not recorded'}"


def _name_gpus(runs: Sequence[RunMetrics]) -> str:
    listed = (run.provenance.get("gpu") for run in runs)
    kinds = {str(x) for each in listed if isinstance(each, list) for x in each}
    names = " and ".join(sorted({kind.partition(",")[0] for kind in kinds}))
    return f"{names} GPUs" if names else "no GPUs"

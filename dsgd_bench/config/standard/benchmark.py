"""The ``[benchmark]`` and ``[size.NAME]`` tables of a study such as ``standard``.

A size supplies the keys that the study's other tables leave open. Where its gradients
come from is decided when the study is read, so that it is part of each trial's id.
"""

from collections.abc import Sequence
from functools import cache, reduce
from typing import Any

from msgspec import structs

from dsgd_bench.arrays import cuda_environment
from dsgd_bench.config import report_settings, shipped, sweep, tuned
from dsgd_bench.config.overrides import budgets
from dsgd_bench.config.sweep import Table
from dsgd_bench.errors import ConfigError
from dsgd_bench.host import environment
from dsgd_bench.io import printing
from dsgd_bench.problems.synthetic import torch_supports_gpus
from dsgd_bench.spec import schema
from dsgd_bench.spec.benchmark import BENCHMARK, REPORT_FIELDS, SIZE, BenchmarkSpec
from dsgd_bench.spec.trial import Trial

COMPUTED, EMULATED, GPU = "computed", "emulated", "gpu"
"""The tables of a size that apply only to some of its trials."""

DEFINITIONS = {1: "standard-1", 2: "standard"}
"""The shipped study that defines each version."""

FREE_KEYS = (
    ("compute", "accumulation"),
    *(("study", key) for key in ("ranks", "nodes", "repeats", "seed")),
    *((BENCHMARK, name) for name in REPORT_FIELDS),
    *((table,) for table in ("algorithm", "slowdown", "exclude", "network")),
)
"""The keys that the run rules leave open. Algorithms and slowdowns with other settings
get their own rows in the answer."""


def apply_size(tables: Table) -> tuple[Table, BenchmarkSpec | None]:
    """Return a study's tables with its size filled in, and its benchmark, if any.

    Raises
    ------
    ConfigError
        If the size is unknown, or does not offer the requested gradients.
    """
    if SIZE not in tables and BENCHMARK not in tables:
        return tables, None
    sizes = tables.get(SIZE)
    if not (sizes and isinstance(sizes, dict)):
        raise ConfigError(
            "the study has no [size.NAME] tables, so --size and [benchmark] do not "
            "apply: remove them, or use the study standard or sweep"
        )
    requested = _read_spec(tables.get(BENCHMARK, {}))
    schema.check_choice(requested.size, sizes, f"the size {requested.size!r:.60}")
    size_key, size = f"{SIZE}.{requested.size}", sizes[requested.size]
    for key, table in schema.read_value(size, dict[str, Any], size_key).items():
        schema.read_value(table, dict[str, Any], f"{size_key}.{key}")

    device = given_device(tables) or _detect_device()
    gradients = _choose_gradients(requested, size, device, tables)
    name = DEFINITIONS.get(requested.version, DEFINITIONS[max(DEFINITIONS)])
    merged, defined = (
        _merge_size(study, requested.size, gradients, device)
        for study in (tables, tuned.load_study_file(shipped.STUDIES / f"{name}.toml"))
    )
    if requested.marks_gradients and budgets.given_limits(tables):
        # Even the size's own value is a change, because such trials are not lengthened.
        defined["study"] = defined["study"] | {"budget": {}}
    compute = merged["compute"]
    if (
        _is_given(tables, "problem", "workload")
        and compute.get("precision") == "float32"
    ):
        # The trials keep the ids that they have without the key.
        merged["compute"] = {k: v for k, v in compute.items() if k != "precision"}
    modified = _list_changes(defined, merged)
    return merged, structs.replace(_read_spec(merged.pop(BENCHMARK)), modified=modified)


def _merge_size(tables: Table, name: str, gradients: str, device: str) -> Table:
    size = tables[SIZE].get(name, {})
    if _is_given(tables, "problem", "workload"):
        batch = {k: v for k, v in size.get("problem", {}).items() if k == "batch"}
        size = size | {"problem": batch | {"kind": "torch"}, gradients: {}, GPU: {}}
    is_timed = _is_given(tables, "compute", "seconds")
    layers = (
        {"compute": {"mode": "emulated"}} if is_timed else {},
        {k: v for k, v in size.items() if k not in (COMPUTED, EMULATED, GPU)},
        size.get(gradients, {}),
        size.get(GPU, {}) if (gradients, device) == (COMPUTED, "cuda") else {},
        {k: v for k, v in tables.items() if k != SIZE},
        {"compute": {"device": device}},
        {BENCHMARK: {"size": name, "gradients": gradients}},
    )
    merged: Table = reduce(sweep.merge, layers)
    if budget := budgets.given_limits(tables):  # it replaces all limits of the size
        merged["study"] = merged["study"] | {"budget": budget}
    return merged


def _is_given(tables: Table, section: str, key: str) -> bool:
    table = tables.get(section)
    return isinstance(table, dict) and bool(table.get(key))


def _list_changes(defined: Table, given: Table) -> tuple[str, ...]:
    """Return the settings in which a study departs from the shipped definition."""
    before, after = dict(sweep.leaves(defined)), dict(sweep.leaves(given))
    return tuple(
        f"{'.'.join(path)} = {schema.format_value(after.get(path, 'default'))}"
        for path in sorted(before.keys() | after.keys())
        if before.get(path) != after.get(path)
        and not any(path[: len(key)] == key for key in FREE_KEYS)
    )


def mark_trial(trial: Trial, spec: BenchmarkSpec) -> Trial:
    """Return a trial as part of a benchmark.

    Raises
    ------
    ConfigError
        If it has a target, saves models or pauses.
    """
    if trial.measure.has_target or trial.measure.save_models:
        raise ConfigError(
            "a benchmark does not train to a target, and saves no models: remove the "
            "setting, or use another study"
        )
    if trial.measure.evaluate_every or trial.measure.checkpoint_interval:
        raise ConfigError(
            "a benchmark never pauses: remove measure.evaluate_every and "
            "measure.checkpoint_interval, or use another study"
        )
    if trial.ranks_per_worker > 1:
        raise ConfigError(
            "a benchmark forms its workers itself: remove study.ranks_per_worker"
        )
    return structs.replace(trial, benchmark=spec)


def check_report_settings(table: Table, trials: Sequence[Trial]) -> None:
    """Raise a `ConfigError` unless a ``[benchmark]`` table suits all of its trials."""
    settings = report_settings.of_table(table)
    if not any(settings.values()):
        return
    for trial in sorted(trials, key=lambda trial: -trial.mpi_ranks):
        report_settings.check_job(
            settings, trial.flat(), trial.mpi_ranks, trial.rank_batch
        )


def given_device(tables: Table) -> Any:
    """Return the ``compute.device`` that a study sets itself, or None."""
    compute = tables.get("compute")
    device = compute.get("device") if isinstance(compute, dict) else None
    if isinstance(device, list):
        raise ConfigError("a benchmark cannot sweep compute.device: give one value")
    return device


def table_keys() -> schema.Keys:
    """Return the keys of the ``[benchmark]`` table."""
    keys = dict(schema.keys_of(BenchmarkSpec))
    del keys["modified"]
    for name, type_ in REPORT_FIELDS.items():
        keys.setdefault(name, (type_ | None, None))
    keys["add"] = (tuple[str, ...], ())  # see `config.overrides.alternatives`
    return keys


def _read_spec(table: Any) -> BenchmarkSpec:
    values = schema.read_table(table, table_keys(), BENCHMARK)
    fields = values.keys() & BenchmarkSpec.__struct_fields__
    spec = BenchmarkSpec(**{name: values[name] for name in fields})
    if not spec.marks_gradients:
        report_settings.reject_without_hours(report_settings.of_table(values))
    return spec


def _choose_gradients(
    requested: BenchmarkSpec, size: Table, device: str, tables: Table
) -> str:
    gradients: str = requested.gradients
    if _is_given(tables, "problem", "workload"):
        return COMPUTED
    is_vector = _is_given(tables, "problem", "dimension")
    if is_vector and EMULATED not in size and not _is_given(tables, "problem", "kind"):
        raise ConfigError(
            f"the size {requested.size} always computes its own model: remove --size, "
            "or --parameters (problem.dimension)"
        )
    if gradients == "auto":
        is_described = is_vector or _is_given(tables, "compute", "seconds")
        uses_gpu = device == "cuda" and not is_described
        can_compute = EMULATED not in size or (uses_gpu and _has_gpu_torch())
        gradients = COMPUTED if can_compute and COMPUTED in size else EMULATED
    if gradients not in size:
        raise ConfigError(
            f"the size {requested.size} has no {gradients} gradients: choose another "
            "--size, or remove benchmark.gradients"
        )
    return gradients


@cache
def _detect_device() -> str:
    """Return ``cuda`` if CuPy finds a GPU on this host, and otherwise ``cpu``."""
    has_driver = any(path.exists() for path in cuda_environment.GPU_DEVICE_FILES)
    if has_driver or cuda_environment.has_cupy():
        try:
            from dsgd_bench.arrays import cuda

            return "cuda" if cuda.count_gpus() else "cpu"
        except ConfigError as error:
            if has_driver:
                warn_of_unused_gpus(str(error))
    return "cpu"


def warn_of_unused_gpus(reason: str) -> None:
    """Warn that the benchmark runs on CPUs although there are GPUs."""
    _warn(f"the benchmark runs without the GPUs. With them, {reason}")


@cache
def _has_gpu_torch() -> bool:
    if not (is_installed := torch_supports_gpus()):
        _warn(
            "the benchmark emulates its gradients, because PyTorch is missing or is a "
            "build for CPUs: install its GPU build to compute them"
        )
    return is_installed


def _warn(message: str) -> None:
    if not environment.launcher_rank():
        printing.print_stderr(f"dsgd-bench: warning: {message}")

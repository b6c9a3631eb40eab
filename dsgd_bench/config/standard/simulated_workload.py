"""A workload in a simulated benchmark, which needs only its trainable size."""

import msgspec
from msgspec import structs

from dsgd_bench import problems
from dsgd_bench.config.standard.benchmark import EMULATED
from dsgd_bench.config.study import read_study
from dsgd_bench.errors import ConfigError
from dsgd_bench.io import printing
from dsgd_bench.problems.base import extras_of
from dsgd_bench.problems.usage import Usage
from dsgd_bench.spec.benchmark import BENCHMARK, SIZE
from dsgd_bench.spec.model_size import format_count
from dsgd_bench.spec.ranges import MAX_VECTOR_LENGTH
from dsgd_bench.spec.trial import Study

KEPT_PROBLEM_KEYS = ("batch", "dtype", "tokens_per_sample")
"""The keys of ``[problem]`` that also apply to a vector without a model."""

DROPPED_COMPUTE_KEYS = ("precision", "loaders")
"""The keys of ``[compute]`` whose effect the given gradient time includes."""

LAYERS = 32
"""Parts in which a gradient becomes ready, as in the sizes with emulated gradients."""


def replace_workload(study: Study) -> Study:
    """Return a benchmark as if ``--parameters`` had given the size of its workload.

    Raises
    ------
    ConfigError
        If the workload cannot be built, or is too large.
    """
    given = study.tables.get("problem")
    if not (isinstance(given, dict) and given.get("workload")):
        return study
    counts = _count_parameters(study)
    problem = {key: given[key] for key in KEPT_PROBLEM_KEYS if key in given}
    problem["dimension"] = counts if len(counts) > 1 else counts[0]
    compute = dict(study.tables["compute"])
    for key in DROPPED_COMPUTE_KEYS:
        compute.pop(key, None)
    benchmark = {"model": ""} | study.tables[BENCHMARK]
    if EMULATED not in study.tables[SIZE][benchmark["size"]]:
        problem |= {"kind": "message", "layers": LAYERS}
        compute.setdefault("update", "added")
    replaced = {"problem": problem, "compute": compute, BENCHMARK: benchmark}
    return read_study(structs.replace(study, tables=study.tables | replaced))


def _count_parameters(study: Study) -> list[int]:
    """Return the distinct numbers of trainable parameters, without running a model."""
    counts: dict[bytes, int] = {}
    caveats: list[str] = []
    for trial in study.trials:
        key = msgspec.json.encode(trial.problem.settings)
        if key not in counts and not trial.repeat:
            usage = Usage(runs=False, trains=False)
            problem = problems.make(trial.problem, trial.seed, usage=usage)
            counts[key] = problem.dimension
            caveats += extras_of(problem).caveats
    for caveat in dict.fromkeys(caveats):  # the trials will not build the workload
        printing.print_stderr(f"dsgd-bench: warning: {caveat}")
    if (largest := max(counts.values())) > MAX_VECTOR_LENGTH:
        raise ConfigError(
            f"the workload has {format_count(largest)} trainable parameters, but "
            f"the benchmark's limit is {format_count(MAX_VECTOR_LENGTH)}: use "
            "dsgd-bench recommend, which shards large models"
        )
    return sorted(set(counts.values()))

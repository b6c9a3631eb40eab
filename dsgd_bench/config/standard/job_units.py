"""The unit of a user's job, samples or tokens, and the checks of its counts.

With ``benchmark.tokens``, the `BATCH_OPTIONS` count tokens. So does ``problem.batch``,
unless the problem states the tokens of a sample. All functions take dotted settings.
"""

from dsgd_bench.config.standard.own_model import Settings
from dsgd_bench.errors import ConfigError
from dsgd_bench.io.phrases import pluralize
from dsgd_bench.spec.model_size import MIN_BATCH_TOKENS

SAMPLES, TOKENS = "benchmark.samples", "benchmark.tokens"

BATCH_OPTIONS = {
    "benchmark.critical_batch": "--critical-batch",
    "benchmark.global_batch": "--global-batch",
}
"""The keys that have the unit of the run's length, and their options."""


def counts_tokens(settings: Settings) -> bool:
    """Return whether the length of the run is given in tokens."""
    return bool(settings.get(TOKENS))


def count_per_sample(settings: Settings) -> int:
    """Return the size of a sample of ``problem.batch``, in the user's unit."""
    return max(_stated_tokens(settings), 1) if counts_tokens(settings) else 1


def override(stored: Settings, given: Settings) -> Settings:
    """Return a run's settings with the given ones; a length replaces either unit's.

    Stored batches keep their size if the unit changes.
    """
    has_length = given.get(SAMPLES) or given.get(TOKENS)
    cleared = dict.fromkeys((SAMPLES, TOKENS)) if has_length else {}
    merged = {**stored, **cleared, **given}
    scale = count_per_sample(merged) / count_per_sample(stored)
    for key in BATCH_OPTIONS:
        if stored.get(key) and key not in given:
            merged[key] *= scale
    return merged


def check_one_length(given: Settings) -> None:
    """Raise a `ConfigError` if the length of the run is given in both units."""
    if given.get(SAMPLES) and given.get(TOKENS):
        raise ConfigError(
            f"--tokens and --samples ({TOKENS} and {SAMPLES}) both give the length of "
            "the run: remove one of them"
        )


def check_counts(given: Settings, trial: Settings, ranks: int, batch: int) -> None:
    """Raise a `ConfigError` unless the given counts suit a trial and its `batch`."""
    settings = override(trial, given)
    unit = "tokens" if counts_tokens(settings) else "samples"
    if counts_tokens(given) and not _stated_tokens(settings):
        _reject_sequences(settings, batch)
    if given.get(SAMPLES) and counts_tokens(trial) and not _stated_tokens(trial):
        raise ConfigError(
            f"--samples does not suit these results, whose batch of {batch:,} counts "
            "tokens: multiply the samples by their length, and give that as --tokens"
        )

    micro_batch = batch * count_per_sample(settings)
    length = given.get(TOKENS) or given.get(SAMPLES)
    if length and length < ranks * micro_batch:
        raise ConfigError(
            f"a run of {length:,.0f} {unit} is too short for one micro-batch of "
            f"{micro_batch:,} per rank on {pluralize(ranks, 'rank')}: give the "
            f"--{unit} of all epochs together, or use a smaller --batch or fewer ranks"
        )
    for key, flag in BATCH_OPTIONS.items():
        if unit == "tokens" and given.get(key) and given[key] < micro_batch:
            raise ConfigError(
                f"{flag} counts tokens with --tokens, but {given[key]:,.0f} is less "
                f"than one micro-batch of {micro_batch:,}: multiply a number of "
                "sequences by their length"
            )
    present = given.get("benchmark.global_batch")
    total = settings.get(f"benchmark.{unit}")
    if present and total and present > total:
        raise ConfigError(
            f"--global-batch {present:,.0f} exceeds the whole run of {total:,.0f} "
            f"{unit}: count both in {unit}"
        )


def _reject_sequences(settings: Settings, batch: int) -> None:
    """Raise a `ConfigError` if the batch evidently does not count tokens."""
    remedies = (
        "state the length of a sequence with --set problem.tokens_per_sample=N, or "
        "count sequences with --samples, which also suits finished trials"
    )
    if settings["problem.kind"] != "message":
        raise ConfigError(
            "--tokens needs the tokens in a sample, because the --batch of a model "
            f"that computes its gradients counts samples: {remedies}"
        )
    if batch < MIN_BATCH_TOKENS:
        raise ConfigError(
            f"--batch counts tokens with --tokens, but {batch} seems to count "
            f"sequences: give the tokens of one pass, as in --batch 8192, {remedies}"
        )


def _stated_tokens(settings: Settings) -> int:
    """Return `ProblemSpec.sample_tokens`."""
    is_built_in = not settings.get("problem.workload")
    is_text = settings.get("problem.data") == "text"
    if is_built_in and (is_text or settings.get("problem.kind") == "transformer"):
        return settings.get("problem.length") or 0
    return settings.get("problem.tokens_per_sample") or 0

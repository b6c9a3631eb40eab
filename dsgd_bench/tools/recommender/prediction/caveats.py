"""The notes of a prediction: its assumptions, and the limits of its evidence."""

import math
from collections.abc import Iterator
from pathlib import Path

from dsgd_bench.report.gpu_paths import name_gpu_links
from dsgd_bench.report.tables.numbers import format_si
from dsgd_bench.spec import machine_profile
from dsgd_bench.spec.model_size import TOKENS_PER_GPU, format_count
from dsgd_bench.spec.network import PRESETS
from dsgd_bench.tools.recommender.description import describe_estimate
from dsgd_bench.tools.recommender.prediction.formats import format_ratio
from dsgd_bench.tools.recommender.prediction.prediction import MARGIN
from dsgd_bench.tools.recommender.prediction.predictor import Forecast
from dsgd_bench.tools.recommender.prediction.run_length import TOKENS_PER_PARAMETER

MAX_NODE_RATIO, MAX_SIZE_RATIO = 4, 100
"""Factors by which nodes and messages may exceed a profile's without a note."""

MIN_COMMUNICATION_SHARE = 0.05
"""Share of a step from which the accuracy of a profile can change the answer."""

MIN_GPU_TOKENS = 512
"""Tokens per GPU and step below which a batch was probably given in sequences."""

METHOD = (
    "Time to target is the tokens of the run, times the cost of the batch, times the "
    "sample factor k, times the simulated time per token. An interval combines the "
    f"errors of the first two factors with {100 * (MARGIN - 1):.0f} % in the step "
    "times. A plan beats plain PyTorch if the whole interval of its speedup is above "
    "1; a core algorithm needs an expected lead of a fifth over the best all-reduce. "
    "Of these plans, the one with the shortest expected time is recommended, unless "
    "another is faster throughout its interval."
)


def list_caveats(forecast: Forecast) -> Iterator[str]:
    """Yield the notes that belong in the short answer."""
    conditions, cluster = forecast.conditions, forecast.cluster
    plan, length = forecast.recommended.plan, cluster.length
    is_inexact = not plan.method.is_all_reduce
    if plan.global_batch > length.critical_batch:
        yield (
            f"The global batch exceeds the critical batch size of about "
            f"{format_count(length.critical_batch, 2)} tokens. The time includes "
            f"{format_ratio(length.batch_factor(plan.global_batch))} times the tokens "
            f"of a small batch{', but k was measured below that size' * is_inexact}."
        )
    if plan.batch.tokens < MIN_GPU_TOKENS and describe_estimate(conditions):
        yield (
            f"Warning: {plan.batch.tokens} tokens per step cannot keep a GPU busy. "
            "--global-batch counts tokens, not sequences."
        )
    if plan.layout.ranks_per_worker > cluster.per_node:
        yield (
            "A worker spans several nodes, so its FSDP traffic also crosses the "
            "network. For sites with faster links inside, give --ranks SITES."
        )
    if conditions.parameters and cluster.model.gpu is None:
        flag = "--gpu-memory" if conditions.gpus_per_node else "--nodes"
        yield f"Memory is not checked without {flag}."
    if conditions.active_parameters or conditions.trainable_parameters:
        yield (
            "The critical batch size and the shipped sample factors are those of dense "
            "models trained from scratch."
        )
    yield from _describe_resharding(forecast)
    yield from _describe_profile(forecast)
    if conditions.settings:
        yield "Only the algorithms that --set names were compared with all-reduce."
    yield from _describe_unrunnable(forecast)
    if assumed := list(_assumed(forecast)):
        yield f"Assumed: {'; '.join(assumed)}."


def _describe_unrunnable(forecast: Forecast) -> Iterator[str]:
    methods = (each.plan.method for each in forecast.predictions)
    reasons = {each.candidate.label: each.why_only_in_studies for each in methods}
    for label, reason in reasons.items():
        if reason:
            yield f"Only a study can run {label}, so it is not recommended ({reason})."


def _describe_resharding(forecast: Forecast) -> Iterator[str]:
    """Yield a note if a setting of FSDP that is not searched could matter."""
    plan, state = forecast.baseline.plan, forecast.baseline.state
    added, _ = forecast.cluster.seconds_within(plan.layout, plan.batch)
    if (share := added / state.step_seconds) > MARGIN - 1:
        yield (
            f"FSDP's own transfers take {100 * share:.0f} % of the baseline's time. If "
            "memory allows, reshard_after_forward=False saves one of the three, in any "
            "sharded plan; it was not searched."
        )


def _describe_profile(forecast: Forecast) -> Iterator[str]:
    """Yield the assumptions and limits of a profile that could change the answer."""
    conditions, cluster = forecast.conditions, forecast.cluster
    if conditions.profile in PRESETS:
        return
    profile = machine_profile.read_profile(Path(conditions.profile))
    plans = forecast.recommended, forecast.baseline, *forecast.other_baselines
    if any(each.state.communication_share > MIN_COMMUNICATION_SHARE for each in plans):
        # The other assumptions concern latencies, which large messages do not feel.
        topics = ["intra-node links", "intra-node bandwidth"] * (cluster.per_node > 1)
        topics += ["RMA"] * (not forecast.recommended.plan.method.algorithm.synchronous)
        for assumption in profile.assumptions:
            if any(topic in assumption for topic in topics):
                yield f"Warning: the profile assumes that {assumption}."
    nodes = math.ceil(conditions.ranks / cluster.per_node)
    if nodes > MAX_NODE_RATIO * profile.nodes:
        yield (
            f"The profile was measured on {profile.nodes} nodes. On {nodes}, switches "
            "may limit the bandwidth: probe again at that size."
        )
    sizes = (size for each in profile.allreduce.values() for size in each.sizes)
    if (
        0
        < MAX_SIZE_RATIO * (largest := max(sizes, default=0))
        < (conditions.bytes or 0)
    ):
        yield (
            f"The profile's largest all-reduce has {format_si(largest, 'B')}, far less "
            "than the model: probe again with larger messages."
        )


def _assumed(forecast: Forecast) -> Iterator[str]:
    conditions, length = forecast.conditions, forecast.cluster.length
    network = conditions.network()
    if links := name_gpu_links(network.intra_node.bandwidth, network.ranks_per_node):
        yield links
    if not length.tokens:
        yield "a long run of a transformer at a fixed global batch"
        yield "--parameters or --tokens gives its days, and a search of the batch"
        return
    if not conditions.tokens:
        yield (
            f"{format_count(length.tokens)} tokens, {TOKENS_PER_PARAMETER} per "
            "parameter (--tokens)"
        )
    if estimate := describe_estimate(conditions):
        size = "" if conditions.global_batch else f" and {TOKENS_PER_GPU:,} tokens"
        yield f"{estimate}{size} (--gradient-time)"
    elif not conditions.global_batch:
        yield f"the gradient time is that of {TOKENS_PER_GPU:,} tokens (--global-batch)"

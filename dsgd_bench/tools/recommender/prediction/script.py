"""The training script of a plan, and the changes that the answer shows."""

import math
import shlex
import sys
import textwrap
import zlib
from pathlib import Path

from jinja2 import StrictUndefined, Template

from dsgd_bench.config import training_call
from dsgd_bench.config.learning_rate import ScalingRule, scaling_rule
from dsgd_bench.errors import ConfigError
from dsgd_bench.exchanges.codecs import FLOAT32_BYTES
from dsgd_bench.fabric.base import GROUP_BUCKETS
from dsgd_bench.io import files
from dsgd_bench.io.escape import printable
from dsgd_bench.spec.trial import AlgorithmSpec
from dsgd_bench.tools.recommender.prediction.cluster import Cluster
from dsgd_bench.tools.recommender.prediction.plan import TORCH_DTYPES, Plan, PlanMethod

TEMPLATE = Path(__file__).with_name("train.py.j2")

SCRIPT_NAME = "train.py"
"""The file name in the launch lines, until the script is written to a file."""

SIGNATURE = "# Written by dsgd-bench recommend, which replaces it only while unedited:"

TRIAL_STEPS = 10
"""Fewest steps of the trial on one computer, which also covers two periods."""

DEFAULT_STEPS = 1000
"""Steps of a script for a run of unknown length."""

DDP_MAX_GRAD_NORM = 1.0
"""The clipping threshold that the user's DDP run is assumed to have."""


def key_lines(plan: Plan, ddp_batch: int = 0) -> list[str]:
    """Return a plan's changes to the user's script; `ddp_batch` is as in `render`."""
    method, layout = plan.method, plan.layout
    tokens = plan.batch.sequences * plan.batch.sequence_tokens
    accumulation = plan.batch.accumulation
    if not method.is_baseline:
        lines = _shard_lines(method) + training_call.format_training_call(
            _loop_form(method),
            tokens,
            accumulation,
            ranks_per_worker=layout.ranks_per_worker if layout.is_replicated else 1,
            counts_tokens=True,
            has_sampler=_has_sampler(method),
            differences=_list_differences(plan, ddp_batch or plan.global_batch),
        )
    elif layout.is_sharded:
        loop = training_call.format_loop(tokens, accumulation, counts_tokens=True)
        lines = [*_shard_lines(method), loop]
    else:
        lines = training_call.format_ddp_changes(
            _loop_form(method),
            tokens,
            accumulation,
            has_peers=layout.ranks > 1,
            counts_tokens=True,
        )
        lines += training_call.format_comment(f"Give DDP {_ddp_options(method)}.")
    return [*lines, "# Tune your learning rate again. The script has a starting point."]


def _list_differences(plan: Plan, ddp_batch: int) -> list[str]:
    """Return the comments on clipping, and on checkpoints of an unsharded model."""
    method, rule = plan.method, _find_rule(plan.method)
    lines: list[str] = []
    if not plan.layout.is_sharded:
        lines += training_call.DIFFERENCES_FROM_DDP
    if _optimizer_clips(method):
        lines.append(training_call.CLIPPING)
    note = rule.clipping_warning
    if rule.scales_clipping:
        factor = rule.clip_factor(plan.global_batch, ddp_batch)
        note = f"Clip at DDP's threshold to pretrain, and at {factor:.3g} times that"
        note += f" to fine-tune, if DDP takes {ddp_batch:,} tokens per step."
    return lines + training_call.format_comment(note)


def _loop_form(method: PlanMethod) -> AlgorithmSpec:
    return AlgorithmSpec(method.exchange.kind, method.loop_settings)


def _find_rule(method: PlanMethod) -> ScalingRule:
    return scaling_rule(
        method.exchange.kind,
        "adamw" if method.algorithm.optimizers == "any" else "sgd",
        method.setup.workers,
        settings=method.exchange.settings,
    )


def _has_frozen(method: PlanMethod) -> bool:
    """Return whether some parameters are frozen, which implies fine-tuning."""
    return method.model.trainable < method.model.parameters


def _shard_lines(method: PlanMethod) -> list[str]:
    layout, dtype = method.layout, TORCH_DTYPES[method.model.precision]
    if not layout.is_sharded:
        return []
    gathered = "float32" if dtype == "float32" else "bfloat16"
    mesh = "mesh" if method.is_baseline and layout.workers > 1 else 'mesh["shard"]'
    return [
        f"policy = MixedPrecisionPolicy(torch.{gathered}, torch.{dtype})",
        "for module in (*model.blocks, model):",
        f"    fully_shard(module, mesh={mesh}, mp_policy=policy)",
    ]


def _ddp_options(method: PlanMethod) -> str:
    buckets = GROUP_BUCKETS if method.overlaps else 1
    size = float(f"{method.model.trainable * FLOAT32_BYTES / buckets / 2**20:.3g}")
    return f"bucket_cap_mb={size:g}, gradient_as_bucket_view=True"


def _model_lines(method: PlanMethod) -> list[str]:
    if method.layout.is_sharded or not method.is_baseline:
        return _shard_lines(method)
    wrapper = f"model = DistributedDataParallel(model, {_ddp_options(method)})"
    return [wrapper, *training_call.format_hook(_loop_form(method))]


def _has_sampler(method: PlanMethod) -> bool:
    """Return whether the timing assumes that fast ranks do more."""
    return method.balances or training_call.can_shift_work(method.algorithm)


def _sampler_lines(plan: Plan) -> list[str]:
    if not _has_sampler(plan.method):
        return []
    arguments = "data", "MICRO_BATCH", "ACCUMULATION"
    return training_call.format_sampler(*arguments, width=sys.maxsize)


def _optimizer_clips(method: PlanMethod) -> bool:
    return not method.is_baseline and not method.why_unsupported(clips=True)


def _arguments(plan: Plan) -> list[str]:
    method, layout = plan.method, plan.layout
    sequences = plan.global_batch // plan.batch.sequence_tokens
    return training_call.list_arguments(
        f'algorithm="{method.exchange.kind}"',
        method.algorithm,
        method.loop_settings,
        ranks_per_worker=layout.ranks_per_worker if layout.is_replicated else 1,
        has_sampler=_has_sampler(method),
        steps_per_epoch=f"len(data) // {sequences}",
        max_grad_norm="MAX_GRAD_NORM" if _optimizer_clips(method) else "",
    )


def _has_sharded_workers(plan: Plan) -> bool:
    """Return whether there are several; plain FSDP shards over all launched ranks."""
    return plan.layout.is_sharded and plan.layout.workers > 1


def _launch_lines(cluster: Cluster, plan: Plan) -> list[str]:
    ranks, nodes = plan.layout.ranks, cluster.nodes(plan.layout)
    where, options = "Launch it with", "--standalone"
    if nodes > 1:
        where = "Launch it on each node, with the name of the first one for HOST"
        options = f"--nnodes {nodes} --rdzv-backend c10d --rdzv-endpoint HOST"
    per_node = min(ranks, cluster.per_node)
    lines = [
        f"{where}:",
        f"  torchrun {options} --nproc-per-node {per_node} {SCRIPT_NAME}",
    ]
    if not plan.method.is_baseline:
        placement = f", with {per_node} consecutive ranks per node" * (
            ranks > per_node > 1
        )
        lines += [f"or once{placement}:", f"  mpiexec -n {ranks} python {SCRIPT_NAME}"]
    steps = max(TRIAL_STEPS, 2 * plan.method.setup.every)
    trial = f"{SCRIPT_NAME} --steps {steps}{' --shards 2' * _has_sharded_workers(plan)}"
    size = 2 * plan.layout.ranks_per_worker if plan.layout.is_replicated else 4
    command = f"  torchrun --standalone --nproc-per-node {size} {trial}"
    return [*lines, "To try it on one computer:", command]


def render(
    cluster: Cluster, plan: Plan, steps: float, description: str, ddp_batch: int = 0
) -> str:
    """Return the script that runs a plan, headed by its `description`.

    Its learning rate and clipping are scaled from a run with `ddp_batch` tokens per
    step, by default as many as in the plan.
    """
    method = plan.method
    rule = _find_rule(method)
    template = Template(
        TEMPLATE.read_text(encoding="utf-8"),
        trim_blocks=True,
        keep_trailing_newline=True,
        undefined=StrictUndefined,
    )
    arguments = (f"    {argument}," for argument in _arguments(plan))
    call = "optimizer = DistributedOptimizer(", *arguments, ")"
    text: str = template.render(
        header=[*textwrap.wrap(description, 86), "", *_launch_lines(cluster, plan)],
        layout=plan.layout,
        batch=plan.batch,
        steps=math.ceil(steps) if math.isfinite(steps) else DEFAULT_STEPS,
        plain=method.is_baseline,
        sharded=plan.layout.is_sharded,
        grouped=_has_sharded_workers(plan),
        balanced=_has_sampler(method),
        has_frozen=_has_frozen(method),
        inner_optimizer="SGD" if rule.optimizer == "sgd" else "AdamW",
        ddp_batch=ddp_batch or plan.global_batch,
        rate_formula=rule.rate_formula(plan.global_batch, "DDP_BATCH"),
        decay_factor=f"{rule.decay_factor:.3g}",
        ddp_max_grad_norm=DDP_MAX_GRAD_NORM,
        scales_clipping=rule.scales_clipping,
        clip_formula=rule.clip_formula(plan.global_batch, "DDP_BATCH"),
        clipping_warning=rule.clipping_warning,
        optimizer_clips=_optimizer_clips(method),
        model_lines=_model_lines(method),
        optimizer_lines=[*_sampler_lines(plan), *call],
    )
    return text


def _signature(body: bytes) -> bytes:
    return f"{SIGNATURE} {zlib.crc32(body):08x}".encode()


def check_replaceable(path: Path) -> None:
    """Protect every existing file but an unedited script that `write` wrote.

    Raises
    ------
    ConfigError
        If writing to `path` could lose something.
    """
    try:
        first_line, _, body = files.read_bytes(path).partition(b"\n")
    except FileNotFoundError:
        return
    except OSError as error:
        raise ConfigError(
            f"{path} cannot be read ({error.strerror}): choose another file"
        ) from None
    if first_line != _signature(body):
        is_edited = first_line.startswith(SIGNATURE.encode())
        fault = "has been edited" if is_edited else "was not written by recommend"
        raise ConfigError(f"{path} {fault}: choose another file, or remove it")


def write(path: Path, script: str) -> None:
    """Write a script, with its file name in the launch lines.

    Raises
    ------
    ConfigError
        If the file must not be replaced, or cannot be written.
    """
    check_replaceable(path)
    body = script.replace(SCRIPT_NAME, shlex.quote(printable(path.name))).encode()
    try:
        files.write_bytes(path, _signature(body) + b"\n" + body)
    except OSError as error:
        raise ConfigError(
            f"{path} cannot be written ({error.strerror}): choose another file"
        ) from None

"""The training script of a plan, and the lines of it that the answer shows."""

import math
import shlex
import sys
import textwrap
import zlib
from pathlib import Path

from jinja2 import StrictUndefined, Template

from dsgd_bench.config.learning_rate import ScalingRule, scaling_rule
from dsgd_bench.config.training_call import (
    can_shift_work,
    format_sampler,
    list_arguments,
)
from dsgd_bench.errors import ConfigError
from dsgd_bench.exchanges.codecs import FLOAT32_BYTES
from dsgd_bench.fabric.base import GROUP_BUCKETS
from dsgd_bench.io import files
from dsgd_bench.io.escape import printable
from dsgd_bench.tools.recommender.prediction.cluster import Cluster
from dsgd_bench.tools.recommender.prediction.plan import TORCH_DTYPES, Plan, PlanMethod

TEMPLATE = Path(__file__).with_name("train.py.j2")

SCRIPT_NAME = "train.py"
"""The file name in the launch lines, until the script is written to a file."""

SIGNATURE = "# Written by dsgd-bench recommend, which replaces it only while unedited:"

MIN_CODE_WIDTH = 60
"""Width from which a wrapped call breaks only inside its parentheses."""

TRIAL_STEPS = 10
"""Fewest steps of the trial on one computer, which also covers two periods."""

DEFAULT_STEPS = 1000
"""Steps of a script for a run of unknown length."""

DDP_MAX_GRAD_NORM = 1.0
"""The clipping threshold that the user's DDP run is assumed to have."""


def key_lines(plan: Plan, width: int = sys.maxsize, ddp_batch: int = 0) -> list[str]:
    """Return the lines of a plan's script that distribute the training.

    Its clipping threshold is shown as a number; `ddp_batch` is as in `render`.
    """
    if plan.method.is_baseline:
        return _model_lines(plan.method)
    rule = _find_rule(plan.method)
    ddp_batch = ddp_batch or plan.global_batch
    factor = rule.clip_factor(plan.global_batch, ddp_batch)
    factor = float(f"{factor:.3g}")
    threshold = DDP_MAX_GRAD_NORM * (factor if _has_frozen(plan.method) else 1)
    note = rule.clipping_warning
    if rule.scales_clipping:
        note = f"Clip at DDP's threshold to pretrain, and at {factor:g} times that"
        note += f" to fine-tune, if DDP takes {ddp_batch:,} tokens per step."
    comments = textwrap.wrap(
        note, max(width, MIN_CODE_WIDTH), initial_indent="# ", subsequent_indent="# "
    )
    arguments = _arguments(plan, str(threshold))
    call = f"optimizer = DistributedOptimizer({', '.join(arguments)})"
    wrapped = textwrap.wrap(
        call,
        max(width, MIN_CODE_WIDTH),
        subsequent_indent="    ",
        break_long_words=False,
        break_on_hyphens=False,
    )
    return [*_model_lines(plan.method), *_sampler_lines(plan), *comments, *wrapped]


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


def _model_lines(method: PlanMethod) -> list[str]:
    layout, dtype = method.layout, TORCH_DTYPES[method.model.precision]
    if layout.is_sharded:
        gathered = "float32" if dtype == "float32" else "bfloat16"
        mesh = "mesh" if method.is_baseline and layout.workers > 1 else 'mesh["shard"]'
        return [
            f"policy = MixedPrecisionPolicy(torch.{gathered}, torch.{dtype})",
            "for module in (*model.blocks, model):",
            f"    fully_shard(module, mesh={mesh}, mp_policy=policy)",
        ]
    if not method.is_baseline:
        return []
    buckets = GROUP_BUCKETS if method.overlaps else 1
    size = float(f"{method.model.trainable * FLOAT32_BYTES / buckets / 2**20:.3g}")
    options = f"bucket_cap_mb={size:g}, gradient_as_bucket_view=True"
    hook = f"model.register_comm_hook(torch.{dtype}, average_in)"
    lines = [f"model = DistributedDataParallel(model, {options})"]
    return lines if dtype == "float32" else [*lines, hook]


def _sampler_lines(plan: Plan) -> list[str]:
    """Return the sampler that lets fast ranks do more, if the timing assumes that."""
    if not (plan.method.balances or can_shift_work(plan.method.algorithm)):
        return []
    return format_sampler("data", "MICRO_BATCH", "ACCUMULATION", width=sys.maxsize)


def _optimizer_clips(method: PlanMethod) -> bool:
    return not method.is_baseline and not method.why_unsupported(clips=True)


def _arguments(plan: Plan, max_grad_norm: str) -> list[str]:
    method, layout = plan.method, plan.layout
    sequences = plan.global_batch // plan.batch.sequence_tokens
    return list_arguments(
        f'algorithm="{method.exchange.kind}"',
        method.algorithm,
        method.loop_settings,
        ranks_per_worker=layout.ranks_per_worker if layout.is_replicated else 1,
        has_sampler=bool(_sampler_lines(plan)),
        steps_per_epoch=f"len(data) // {sequences}",
        max_grad_norm=max_grad_norm if _optimizer_clips(method) else "",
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
    arguments = (f"    {argument}," for argument in _arguments(plan, "MAX_GRAD_NORM"))
    call = "optimizer = DistributedOptimizer(", *arguments, ")"
    text: str = template.render(
        header=[*textwrap.wrap(description, 86), "", *_launch_lines(cluster, plan)],
        layout=plan.layout,
        batch=plan.batch,
        steps=math.ceil(steps) if math.isfinite(steps) else DEFAULT_STEPS,
        plain=method.is_baseline,
        sharded=plan.layout.is_sharded,
        grouped=_has_sharded_workers(plan),
        balanced=bool(_sampler_lines(plan)),
        dtype=TORCH_DTYPES[method.precision],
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

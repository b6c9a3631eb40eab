"""The `DistributedOptimizer` call that trains with a form of the standard benchmark."""

import json
import textwrap

from dsgd_bench.algorithms import ALGORITHMS, OVERLAPPED_BASELINE, support
from dsgd_bench.algorithms.base import Algorithm
from dsgd_bench.config.standard.benchmark_forms import (
    BALANCED,
    BASELINE,
    AlgorithmForm,
)

LINE_WIDTH, INDENT = 71, "    "

SIXTEEN_BITS = {"communication_dtype": "bfloat16"}
"""The setting that halves the messages."""


def can_halve_messages(form: AlgorithmForm) -> bool:
    """Return whether a form accepts `SIXTEEN_BITS`; that is unknown for a plug-in."""
    if form.kind not in list(ALGORITHMS) or "communication_dtype" in form.settings:
        return False
    return not ALGORITHMS[form.kind].why_not_sixteen_bit(form.settings)


def format_training_call(
    form: AlgorithmForm,
    batch: int,
    accumulation: int,
    *,
    ranks_per_worker: int = 1,
    facts: Algorithm | None = None,
    counts_tokens: bool = False,
) -> list[str]:
    """Return the imports and a ``with`` block, in which ``...`` stands for the loop.

    `batch` is one rank's micro-batch, and `facts` are those of a plug-in, whose code is
    not loaded. If a loop cannot run the form, the nearest one that it can run is used,
    and a comment says so.
    """
    lines, notes, options = [], [], []
    imports = ["from dsgd_bench.pytorch import DistributedOptimizer"]
    size = f"{batch} tokens" if counts_tokens else str(batch)
    kind, settings = form.kind, dict(form.settings)
    if kind == BALANCED:
        imports = [
            "from torch.utils.data import DataLoader",
            "from dsgd_bench.pytorch import BalancedSampler, DistributedOptimizer",
        ]
        samples = f"{batch} // sequence_length" if counts_tokens else str(batch)
        lines += _format_loader(samples, accumulation, settings.pop("max_batch", None))
        options.append("sampler=sampler")
        kind = OVERLAPPED_BASELINE
        if not settings.get("buckets"):
            kind = BASELINE
            settings.pop("buckets", None)
    if kind in list(ALGORITHMS):
        facts = ALGORITHMS[kind]
        if refusal := support.why_unsupported(facts, settings, support.LoopLayout()):
            notes.append(f"{refusal.reason}, so this call may be slower")
            facts, settings = refusal.nearest.algorithm, dict(refusal.nearest.settings)
        defaults = [(key, default) for key, (_, default) in facts.settings.items()]
        settings = dict(item for item in settings.items() if item not in defaults)
        if facts.reference or facts.name == OVERLAPPED_BASELINE:
            options.append(f"overlap_backward={not facts.reference}")
        if any(settings.get(key) for key in facts.epoch_settings):
            options.append(f"steps_per_epoch=len(loader) // {accumulation}")
        name = _format_value(facts.name)
    else:
        name = kind.partition("@")[0]
        notes.append(f"import {name} from your plug-in")
    if ranks_per_worker > 1:
        options.append(f"ranks_per_worker={ranks_per_worker}")

    keywords = [f"{key}={_format_value(value)}" for key, value in settings.items()]
    arguments = ["model", "optimizer", name, *keywords, *options]
    lines += _wrap_call("with DistributedOptimizer", arguments, " as optimizer:")
    loop = f"{INDENT}...  # step() every {describe_batches(size, accumulation)}"
    if facts and facts.servers(settings, 2):
        notes.append("a server reads no data: divide it among optimizer.workers ranks")
        lines.append(f"{INDENT}if not optimizer.serves:")
        loop = INDENT + loop
    comments = (line for note in notes for line in textwrap.wrap(note, LINE_WIDTH - 2))
    return [*imports, *(f"# {comment}" for comment in comments), *lines, loop]


def _format_loader(batch: str, accumulation: int, max_batch: int | None) -> list[str]:
    arguments = ["dataset", batch, f"accumulation_steps={accumulation}"]
    if max_batch:
        arguments.append(f"max_batch_size={max_batch}")
    sampler = _wrap_call("sampler = BalancedSampler", arguments)
    return [*sampler, "loader = DataLoader(dataset, batch_sampler=sampler)"]


def describe_batches(batch: str, accumulation: int) -> str:
    """Return the batches of one step, as the object of "every"."""
    if accumulation == 1:
        return f"batch of {batch}"
    return f"{accumulation} batches of {batch}, with loss / {accumulation}"


def _format_value(value: object) -> str:
    return json.dumps(value) if isinstance(value, str) else repr(value)


def _wrap_call(start: str, arguments: list[str], end: str = "") -> list[str]:
    """Return the lines of a call, which break only between its arguments."""
    first, *others = [*(f"{x}," for x in arguments[:-1]), f"{arguments[-1]}){end}"]
    lines = [f"{start}({first}"]
    for argument in others:
        if len(lines[-1]) + len(argument) < LINE_WIDTH:
            lines[-1] += f" {argument}"
        else:
            lines.append(2 * INDENT + argument)
    return lines

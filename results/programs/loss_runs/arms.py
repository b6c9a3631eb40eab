"""The compared ways to train: all-reduce as tuned, and the advice as printed."""

import re
import textwrap
from typing import Any, NamedTuple

from advised_cluster import ALL_HOSTS, list_hosts

from dsgd_bench import algorithms
from dsgd_bench.config import training_call
from dsgd_bench.config.standard import benchmark_forms
from loss_runs import tuning
from loss_runs.workloads import Workload

DDP = "DDP, 16-bit hook"
FEWER_HOSTS = "DDP, 16-bit hook, without the slow host"
BALANCED = "balanced all-reduce, 16 bits"
ADVICE, INFORMED_ADVICE = "advice", "advice, given the critical batch"


class Arm(NamedTuple):
    """A script with pasted `code`, its global `batch`, and any `buckets` of DDP.

    The `hosts` are separated by spaces.
    """

    name: str
    code: str
    hosts: str
    batch: int
    steps: int
    rate: float
    decay_factor: float = 1.0
    buckets: int = 0
    clip_factor: float = 1.0


class ClockRun(NamedTuple):
    """A whole schedule on the hosts; `seconds` exclude the `startup_seconds`."""

    workload: str
    arm: str
    seed: int
    batch: int
    buckets: int
    rate: float
    decay_factor: float
    steps: int
    startup_seconds: float
    seconds: float
    loss: float
    max_grad_norm: float


def add_argument(call: str, argument: str) -> str:
    """Return a printed call with one more argument."""
    # Stored answers have the call in a ``with`` statement.
    return re.sub(r"(?=\)\.start\(\)|\) as optimizer:)", f", {argument}", call)


def read_note(answer: str, label: str) -> str:
    """Return the lines of a note, without their indentation; empty if there is none."""
    note = re.search(rf"^{label}(  .*(\n  .*)*)", answer, re.M)
    return textwrap.dedent(" " * len(label) + note[1]) if note else ""


def list_rival_batches(workload: Workload, name: str) -> list[Arm]:
    """Return a form of all-reduce at every tuned batch, or the nearest possible one."""
    hosts = ALL_HOSTS[:-1] if name == FEWER_HOSTS else ALL_HOSTS
    least_batch = len(hosts) * workload.micro_batch
    _, critical_batch = tuning.fit_batch_law(workload)
    arms = []
    for tuned in tuning.list_tuned(workload):
        accumulation = round(tuned.batch / least_batch)
        batch = accumulation * least_batch
        lengthening = (1 + critical_batch / batch) / (1 + critical_batch / tuned.batch)
        steps = round(lengthening * tuned.steps)
        code = "\n".join(_format_rival(name, workload.micro_batch, accumulation))
        arms.append(Arm(name, code, " ".join(hosts), batch, steps, tuned.rate))
    return arms


def _format_rival(name: str, micro_batch: int, accumulation: int) -> list[str]:
    forms = {form.kind: form for form in benchmark_forms.FORMS}
    if name != BALANCED:
        form = forms[algorithms.BASELINE].halved()
        return training_call.format_ddp_changes(form, micro_batch, accumulation)
    form = forms[algorithms.BALANCED].halved()
    # One large batch per step allows the finest shares.
    return training_call.format_training_call(form, accumulation * micro_batch, 1)


def apply_plan(
    name: str, entry: dict[str, Any], ddp: Arm, *, is_fine_tuning: bool = False
) -> Arm:
    """Return the user's `ddp` run, changed by the plan of a ranked entry."""
    plan, batch = entry["plan"], entry["global_batch"]
    return Arm(
        name,
        code=plan["train"],
        hosts=" ".join(list_hosts(plan)),
        batch=batch,
        steps=round(plan["length_factor"] * ddp.steps * ddp.batch / batch),
        rate=round(plan["rate_factor"] * ddp.rate, 8),
        decay_factor=plan["decay_factor"],
        buckets=0 if "form" in plan["changes"] else ddp.buckets,
        clip_factor=plan["fine_tuning_clip_factor"] if is_fine_tuning else 1.0,
    )

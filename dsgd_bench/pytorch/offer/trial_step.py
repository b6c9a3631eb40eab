"""One step of a saved job, which a new process builds and takes as a trial does."""

import gc
import multiprocessing
import os
import re
import signal
import subprocess
import sys
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, cast

import msgspec
import numpy as np
import torch

from dsgd_bench.arrays import HOST, get_device, to_host
from dsgd_bench.host import environment
from dsgd_bench.plugins import loader
from dsgd_bench.problems.pytorch import batch_file
from dsgd_bench.problems.pytorch.adapter import TorchProblem
from dsgd_bench.problems.pytorch.datasets import DatasetSamples
from dsgd_bench.problems.pytorch.denominators import uncompiled
from dsgd_bench.problems.pytorch.loader_pool import Request
from dsgd_bench.problems.pytorch.memory import TorchContext, is_out_of_memory
from dsgd_bench.problems.pytorch.precision import find_frozen_weights
from dsgd_bench.problems.pytorch.script_objects.data_loaders import (
    count_loaders,
    find_obstacle,
)
from dsgd_bench.problems.pytorch.task import ModulePlacement
from dsgd_bench.problems.pytorch.workload import Workload
from dsgd_bench.problems.pytorch.workload_loader import build_workload, read_settings
from dsgd_bench.problems.usage import Usage
from dsgd_bench.pytorch.offer import OFFER_VARIABLE, live_job, step_summary
from dsgd_bench.pytorch.offer.step_summary import Step, summarize, summarize_batch
from dsgd_bench.spec.trial import WORKLOAD_OPTIMIZER, OptimizerSpec
from dsgd_bench.trial.pytorch.trial_optimizer import TorchOptimizer

LAUNCHER_VARIABLES = {
    *(OFFER_VARIABLE, "RANK", "LOCAL_RANK", "WORLD_SIZE", "LOCAL_WORLD_SIZE"),
    *("MASTER_ADDR", "MASTER_PORT", environment.TORCHRUN_VARIABLE),
    *environment.RANK_VARIABLES,
    *environment.WORLD_SIZE_VARIABLES,
}

NAMES_DEVICE = re.compile(r"cuda|\bgpu|cpu|device|memory", re.IGNORECASE)
"""Finds the errors on the CPU that a job need not have on a GPU."""

HOST_BATCH, HOST_SECONDS = 2, 120
"""Limits on the CPU, for the batch of a GPU's job, and for the CPU time per thread."""


class Order(msgspec.Struct, frozen=True):
    """The step to take, on the first `samples`, in each of the `precisions`."""

    source: str
    batch: int
    samples: int
    precisions: list[str]
    dtype: str
    gpu: int | None
    has_loaders: bool


@dataclass
class Observation:
    """The result of the new process.

    Attributes
    ----------
    indices : dict
        The samples of the batches of ``train`` and ``validation``.
    dtypes : list
        The types of all parameters.
    modules : dict
        The hashes of the user's modules that it has imported.
    obstacle, failure : str
        Why it could not use the script's GPU, and why it took no step.
    variables : list of str
        The environment variables that only the script has changed.
    """

    step: Step = field(default_factory=dict)
    indices: dict[str, list[int]] = field(default_factory=dict)
    precision: str = "float32"
    dtypes: list[torch.dtype] = field(default_factory=list)
    modules: dict[str, str] = field(default_factory=dict)
    obstacle: str = ""
    failure: str = ""
    variables: list[str] = field(default_factory=list)

    def format_variables(self) -> str:
        """Return a sentence that names the `variables` as a possible cause, or ""."""
        if not self.variables:
            return ""
        return (
            f". The script has also set {', '.join(self.variables[:8])} after its "
            "launch; if that matters, set them for the launch and the sweep"
        )


def observe(offered: Workload, saved: Workload, source: Path) -> Observation:
    """Let a new process take a step of the job in `source`, in a temporary folder."""
    parameter = next(p for p in saved.model.parameters() if p.requires_grad)
    precisions = ["float32"]  # the last one that works is compared
    if find_frozen_weights(saved.model):
        precisions = ["bfloat16"]
    elif read_settings(saved).precision == "bfloat16":
        precisions = ["bfloat16", "float32"]
    # The script's loader reads only the first of several ranks' joined datasets.
    is_recorded = find_obstacle(offered.train)
    own = saved.train if is_recorded else live_job.as_loader(offered).dataset
    order = Order(
        source=str(source),
        batch=saved.batch or 2,
        samples=len(own),
        precisions=precisions,
        dtype="float64" if parameter.dtype == torch.float64 else "float32",
        gpu=parameter.device.index if parameter.device.type == "cuda" else None,
        has_loaders=count_loaders(offered.train) > 0,
    )
    result, log = source.with_suffix(".result"), source.with_suffix(".log")
    result.unlink(missing_ok=True)
    launch = _read_launch_environment()
    folder = Path(launch.get("PWD", "."))  # PYTHONPATH may be relative to it
    with log.open("wb") as file:
        process = subprocess.run(
            [sys.executable, "-P", "-m", __name__, msgspec.json.encode(order)],
            env=launch,
            cwd=folder if folder.is_dir() else None,
            stdin=subprocess.DEVNULL,
            stdout=file,
            stderr=file,
            check=False,
        )
    if process.returncode not in (0, -signal.SIGPROF) or not result.exists():
        lines = log.read_text(encoding="utf-8", errors="replace").strip().splitlines()
        failure = f"its process ends with status {process.returncode}"
        return Observation(failure=" after ".join([failure, *map(repr, lines[-1:])]))
    seen = Observation(**torch.load(result, weights_only=True))
    changed = {name for name, _ in os.environ.items() ^ launch.items()}
    changed.discard("TORCHINDUCTOR_CACHE_DIR")  # PyTorch's optimizers set it
    seen.variables = sorted(changed - LAUNCHER_VARIABLES - set(seen.variables))
    return seen


def _read_launch_environment() -> dict[str, str]:
    """Return the variables with which the script started, without the launcher's.

    A trial will not have those that the script has set. The GPU must be the script's.
    """
    script = multiprocessing.parent_process() or multiprocessing.current_process()
    path = Path(f"/proc/{script.pid}/environ")
    entries = os.fsdecode(path.read_bytes()).split("\0") if path.exists() else []
    launch = dict(entry.split("=", 1) for entry in entries if "=" in entry[1:])
    launch = launch or dict(os.environ)  # setproctitle erases them
    launch |= {k: x for k, x in os.environ.items() if k.endswith("_VISIBLE_DEVICES")}
    return {k: x for k, x in launch.items() if k not in LAUNCHER_VARIABLES}


def _observe(order: Order, precision: str) -> Observation:
    name = loader.pin(f"{order.source}:make")
    kind = "cpu" if order.gpu is None else "cuda"
    device = get_device(kind, order.gpu or 0, precision)
    problem = TorchProblem(
        name,
        None,
        seed=0,
        dtype=np.dtype(order.dtype),
        device=device,
        usage=Usage(order.batch, precision),
    )
    task: Any = problem.task
    spread = np.linspace(0, order.samples - 1, order.batch).astype(np.intp)
    indices, out = {"train": spread}, problem.initial()
    if held := task.validation:
        count = min(len(held), held.evaluation_batch, 2)
        indices["validation"] = held.split(np.arange(count), count)[0]
    problem.set_step(0, 0)
    with uncompiled():
        loss = problem.gradient(problem.initial(), spread, out)
    step = {
        "loss": summarize([torch.tensor(loss, dtype=torch.float64)]),
        "gradient": _summarize_vector(problem, out),
    }
    for part, numbers in indices.items():
        step_summary.seed_step()
        step[f"{part} batch"] = summarize_batch(getattr(task, part).batch(numbers))
    if order.has_loaders:  # they load the job onto the host, and send its batches
        workload, code = build_workload(name, {}, 0, order.dtype)
        placement = ModulePlacement(TorchContext(HOST), getattr(torch, order.dtype))
        samples = DatasetSamples(workload, "train", code, placement)
        with code.project:
            batch_file.write(samples.serve(Request("train", tuple(spread)))).close()
    problem.release_vectors()
    del out
    if recipe := problem.workload_settings.recipe:
        optimizer = TorchOptimizer(
            OptimizerSpec(WORKLOAD_OPTIMIZER, recipe.lr), problem
        )
        x = problem.initial()
        before = _summarize_vector(problem, x)
        for number in range(step_summary.UPDATES):
            parts = step_summary.draw_gradients(problem.shapes, number)
            gradient = torch.cat([part.flatten() for part in parts]).numpy()
            step_summary.seed_step()
            with uncompiled():
                optimizer.update(x, device.put(gradient.astype(x.dtype, copy=False)))
        after = _summarize_vector(problem, x)
        step["update"] = list(map(torch.sub, after, before))
    imported = cast(Any, loader.running(name)).loaded
    return Observation(
        step,
        {part: numbers.tolist() for part, numbers in indices.items()},
        precision,
        [p.dtype for p in task.module.parameters()],
        {key: module.sha256 for key, module in imported.items()},
    )


def _summarize_vector(problem: TorchProblem, x: Any) -> list[torch.Tensor]:
    sizes = [int(np.prod(shape)) for shape in problem.shapes]
    return summarize(torch.from_numpy(to_host(x)).split(sizes))


def _try_precisions(order: Order) -> Observation:
    """Return the step in the last precision that works; the job's own one must."""
    seen = Observation()
    for precision in order.precisions:
        try:
            seen = _observe(order, precision)
        except Exception as error:  # noqa: BLE001 (it runs the user's code)
            if seen.step:
                break
            subject = "problem setting workload = 'job.py:make'"
            failure = loader.describe_failure(error).replace(subject, "it")
            if ", line " not in failure:
                failure += loader.format_place(error)
            is_full = order.gpu is not None and is_out_of_memory(error)
            obstacle = "the GPU has no room for a second copy" if is_full else ""
            return Observation(obstacle=obstacle, failure=failure)
        gc.collect()
    return seen


def _find_gpu_obstacle(number: int) -> str:
    """Return why this process cannot use a GPU, as without CuPy or if exclusive."""
    try:
        get_device("cuda", number).put(np.zeros(1))
        torch.zeros(1, device=f"cuda:{number}")
    except Exception as error:  # noqa: BLE001 (each library has its own)
        cause = loader.describe_failure(error)
        return f"a second process cannot use the GPU ({cause})"
    return ""


def _main(order: Order) -> None:
    result = Path(order.source).with_suffix(".result")
    obstacle = "" if order.gpu is None else _find_gpu_obstacle(order.gpu)
    if obstacle:
        batch, last = min(order.batch, HOST_BATCH), order.precisions[-1:]
        order = msgspec.structs.replace(order, gpu=None, batch=batch, precisions=last)
    if order.gpu is None:  # the timer ends the process, and this result remains
        late = "a step takes too long on the CPU"
        torch.save(vars(Observation(obstacle=obstacle or late, failure=late)), result)
        signal.setitimer(signal.ITIMER_PROF, HOST_SECONDS * torch.get_num_threads())
    seen = _try_precisions(order)
    signal.setitimer(signal.ITIMER_PROF, 0)
    if obstacle and (seen.step or NAMES_DEVICE.search(seen.failure)):
        seen.obstacle = obstacle
    launch = _read_launch_environment()
    seen.variables = [name for name, _ in os.environ.items() ^ launch.items()]
    torch.save(vars(seen), result)
    os._exit(0)  # the user's code may have started threads


if __name__ == "__main__":
    _main(msgspec.json.decode(sys.argv[1], type=Order))

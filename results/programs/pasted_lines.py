"""An answer's printed lines, pasted into an ordinary DDP script.

The paste tests and the times to a loss all use this module. It reads only the lines, so
a script gets no change that they do not state.
"""

import re
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from typing import Any

from torch.nn.parallel import DistributedDataParallel
from torch.utils.data import DataLoader, DistributedSampler


class PastedLines:
    """The `code` of a note ``Train``, in which ``...`` stands for the loop."""

    def __init__(self, code: str) -> None:
        loop = re.search(r"every (?:(\d+) batches|batch) of (\d+)", code)
        if not loop:
            raise ValueError(f"these lines do not say when to step:\n{code}")
        self.code, self.keeps_ddp = code, "DistributedOptimizer" not in code
        self.accumulation, self.micro_batch = int(loop[1] or 1), int(loop[2])

    def execute(
        self,
        train: Callable[[Any, Any, Any], None],
        model: Any,
        optimizer: Any,
        dataset: Any,
        **ddp_options: Any,
    ) -> dict[str, Any]:
        """Run them around ``train(model, optimizer, loader)``; return the variables."""
        if self.keeps_ddp:
            model = DistributedDataParallel(model, **ddp_options)
        equal_shares: Any = DistributedSampler(dataset, shuffle=False)
        variables = {"model": model, "optimizer": optimizer, "dataset": dataset}

        def run_loop() -> None:
            loader = DataLoader(dataset, self.micro_batch, sampler=equal_shares)
            if "batch_sampler=sampler" in self.code:
                loader = DataLoader(dataset, batch_sampler=variables["sampler"])
            variables["loader"] = loader
            train(variables["model"], variables["optimizer"], loader)

        variables["run_loop"] = run_loop
        exec(self.code.replace("...", "run_loop()"), variables)
        return variables

    def ends_step(self, number: int) -> bool:
        """Return whether a step follows the batch `number`, which counts from 1."""
        return number % self.accumulation == 0

    def accumulating(self, model: Any, number: int) -> AbstractContextManager[Any]:
        """Return the context of a batch's forward and backward pass."""
        if self.keeps_ddp and "no_sync" in self.code and not self.ends_step(number):
            context: AbstractContextManager[Any] = model.no_sync()
            return context
        return nullcontext()

    def step_scheduler(self, scheduler: Any, loader: Any) -> None:
        """Advance the learning rate after a step."""
        if "step_scheduler" in self.code:
            loader.batch_sampler.step_scheduler(scheduler)
        else:
            scheduler.step()

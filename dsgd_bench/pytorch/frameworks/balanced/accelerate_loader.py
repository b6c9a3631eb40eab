"""The prepared training loader of Accelerate under load balancing.

The script counts its own steps, as it does with Lightning's manual optimization. Even
under an asynchronous algorithm, a slow rank therefore gets smaller batches instead of
fewer, and a rank can lead by at most eight steps.
"""

from collections.abc import Iterator
from typing import Any

import torch
from accelerate.data_loader import DataLoaderShard

from dsgd_bench.errors import ConfigError
from dsgd_bench.pytorch.frameworks.balanced.loaders import Balance, with_sampler


class BalancedShard(DataLoaderShard):
    """A prepared `loader` with a `BalancedSampler`; the constructor is collective."""

    _is_accelerate_prepared = True

    def __init__(
        self, accelerator: Any, balance: Balance, loader: Any, *, moves: bool
    ) -> None:
        seed = _common_seed(accelerator, loader)
        self.balanced_sampler = accelerator._create_sampler(
            balance, loader, seed, accelerator.gradient_accumulation_steps
        )
        super().__init__(
            loader.dataset,
            device=accelerator.device if moves else None,
            _drop_last=True,  # no sample is repeated, so metrics must not be truncated
            _non_blocking=accelerator.non_blocking,
        )
        self.base_dataloader = with_sampler(loader, self.balanced_sampler)
        self.batch_sampler, self._accelerator = _HiddenSampler(), accelerator

    @property
    def total_batch_size(self) -> int:
        """The samples of all ranks in a forward pass."""
        return sum(self.balanced_sampler.batch_sizes)

    def __iter__(self) -> Iterator[Any]:
        if (managed := self._accelerator._managed) is None:
            raise ConfigError(
                "with balance, the training loader needs the optimizer: prepare both "
                "before iterating over it"
            )
        managed.terms = None
        for batch in super().__iter__():
            yield managed.count_terms(batch)


class _HiddenSampler:
    """Keeps Accelerate from resetting the epoch, and from discarding drawn batches."""

    def __iter__(self) -> Iterator[list[int]]:
        raise ConfigError(
            "with balance, the training loader cannot be rebuilt: to resume, call the "
            "method accelerator.skip_first_batches()"
        )


def _common_seed(accelerator: Any, loader: Any) -> int:
    """Return the script's seed, or 0 if it has not set the same one on all ranks."""
    seed = accelerator.dataloader_config.data_seed
    if seed is None:
        seed = (loader.generator or torch.default_generator).initial_seed()
    seeds = [None] * accelerator.num_processes
    torch.distributed.all_gather_object(seeds, seed)
    return int(seed) % 2**31 if len(set(seeds)) == 1 else 0

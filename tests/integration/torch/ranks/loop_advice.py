"""Checks that execute the calls which the benchmark prints; see `loop_launch`."""

from unittest import mock

import torch
from torch.utils.data import DataLoader

from dsgd_bench.config.standard.benchmark_forms import FORMS, AlgorithmForm
from dsgd_bench.config.standard.training_call import accepts_adam, format_training_call
from dsgd_bench.exchanges.collective.bucketed_allreduce import BucketedAllReduce
from dsgd_bench.pytorch import BalancedSampler, DistributedOptimizer
from tests.integration.torch.ranks.loop_cases import RANK, SIZE, flat
from tests.integration.torch.ranks.loop_plugin import averaged_models

BATCH, ACCUMULATION, STEPS = 4, 3, 4

PLUGIN = AlgorithmForm("own", "own", "averaged_models@0123abcd", {"every": 2})


def run_printed_call(form, **options):
    """Return the settings in effect, and the batches whose backward pass has sent."""
    torch.manual_seed(0)
    dataset = torch.randn(SIZE * BATCH * ACCUMULATION * STEPS, 6)
    model = torch.nn.Sequential(torch.nn.Linear(6, 6), torch.nn.Linear(6, 1))
    initial, sending = flat(model), []
    start = BucketedAllReduce._start_buckets
    spy = mock.patch.object(
        BucketedAllReduce, "_start_buckets", autospec=True, side_effect=start
    )

    def train(optimizer, loader):
        for number, batch in enumerate(loader, 1):
            with spy as started:
                (model(batch).square().mean() / ACCUMULATION).backward()
            if started.called:
                sending.append(number)
            if number % ACCUMULATION == 0:
                optimizer.step()
                optimizer.zero_grad()

    inner = torch.optim.AdamW if options.get("uses_adam") else torch.optim.SGD
    imported = BalancedSampler, DataLoader, DistributedOptimizer, averaged_models, train
    names = {item.__name__: item for item in imported} | {
        "model": model,
        "optimizer": inner(model.parameters(), 0.01),
        "dataset": dataset,
        "loader": DataLoader(dataset[RANK::SIZE], BATCH),
    }
    text = "\n".join(format_training_call(form, BATCH, ACCUMULATION, **options))
    exec(text.replace("...", "train(optimizer, loader)"), names)
    assert (flat(model) != initial).all(), text
    return names["optimizer"]._settings, sending


def printed_calls_train():
    for form in *FORMS, PLUGIN:
        settings, sending = run_printed_call(form)
        for key in form.settings.keys() - {"chunks"}:
            assert settings.spec.settings[key] == form.settings[key], form
        # The first step shows the loop how many batches a step has.
        last_batches = [ACCUMULATION * step for step in range(2, STEPS + 1)]
        assert sending == (last_batches if "buckets" in form.settings else []), form
        with_adam, _ = run_printed_call(form, uses_adam=True)
        assert (with_adam.spec == settings.spec) == accepts_adam(form), form
        grouped, _ = run_printed_call(form.per_node(), ranks_per_worker=2)
        assert grouped.ranks_per_worker == 2

"""Checks that execute the calls which the benchmark prints; see `loop_launch`."""

from functools import partial
from itertools import product
from unittest import mock

import torch
from torch.utils.data import DataLoader

from dsgd_bench.config.standard.benchmark_forms import (
    FORMS,
    SIXTEEN_BITS,
    AlgorithmForm,
)
from dsgd_bench.config.training_call import (
    can_halve_messages,
    format_training_call,
)
from dsgd_bench.exchanges.collective.bucketed_allreduce import BucketedAllReduce
from tests.integration.torch.ranks.loop_cases import RANK, SIZE, flat
from tests.integration.torch.ranks.loop_plugin import averaged_models

BATCH, ACCUMULATION, STEPS, MAX_NORM = 4, 3, 4, 0.1

SGD = partial(torch.optim.SGD, momentum=0.9, weight_decay=0.01)
OPTIMIZERS = SGD, torch.optim.AdamW

PLUGIN = AlgorithmForm("own", "own", "averaged_models@0123abcd", {"every": 2})


def run_printed_call(form, inner=SGD, clipping="", **options):
    """Return the settings in effect, and the batches whose backward pass has sent.

    The loop has a scheduler. `clipping` names the argument or function that clips.
    """
    torch.manual_seed(0)
    dataset = torch.randn(SIZE * BATCH * ACCUMULATION * STEPS, 6)
    model = torch.nn.Sequential(torch.nn.Linear(6, 6), torch.nn.Linear(6, 1))
    initial, sending = flat(model), []
    initial_loss = model(dataset).square().mean()
    plain = inner(model.parameters(), 0.01)
    scheduler = torch.optim.lr_scheduler.CosineAnnealingLR(plain, STEPS)
    start = BucketedAllReduce._start_buckets
    spy = mock.patch.object(
        BucketedAllReduce, "_start_buckets", autospec=True, side_effect=start
    )

    def train(optimizer, loader):
        if "sampler" in names:
            loader = DataLoader(dataset, batch_sampler=names["sampler"])
        for number, batch in enumerate(loader, 1):
            with spy as started:
                (model(batch).square().mean() / ACCUMULATION).backward()
            if started.called:
                sending.append(number)
            if number % ACCUMULATION == 0:
                if clipping == "clip_grad_norm_":
                    torch.nn.utils.clip_grad_norm_(model.parameters(), MAX_NORM)
                optimizer.step()
                if sampler := names.get("sampler"):
                    sampler.step_scheduler(scheduler)
                else:
                    scheduler.step()
                optimizer.zero_grad()

    imported = averaged_models, train
    names = {item.__name__: item for item in imported} | {
        "model": model,
        "optimizer": plain,
        "dataset": dataset,
        "sequence_length": 1,
        "loader": DataLoader(dataset[RANK::SIZE], BATCH),
    }
    text = "\n".join(format_training_call(form, BATCH, ACCUMULATION, **options))
    if clipping == "max_grad_norm":
        text = text.replace(").start()", f", max_grad_norm={MAX_NORM}).start()")
    exec(text.replace("...", "train(optimizer, loader)"), names)
    assert (flat(model) != initial).all(), text
    assert model(dataset).square().mean() < initial_loss, text
    return names["optimizer"]._settings, sending


def printed_calls_train():
    for form in *FORMS, PLUGIN:
        settings, sending = run_printed_call(form)
        for key in form.settings.keys() - {"chunks"}:
            assert settings.spec.settings[key] == form.settings[key], form
        # The first step shows the loop how many batches a step has.
        last_batches = [ACCUMULATION * step for step in range(2, STEPS + 1)]
        assert sending == (last_batches if "buckets" in form.settings else []), form
        run_printed_call(form, counts_tokens=True)
        if form.row in ("adpsgd", "dasgd"):
            run_printed_call(form, has_sampler=True, ranks_per_worker=2)
        if can_halve_messages(form):
            halved = form.halved()
            for inner in OPTIMIZERS:
                used, _ = run_printed_call(halved, inner, "max_grad_norm")
                assert SIXTEEN_BITS.items() <= used.spec.settings.items(), form
        traits = settings.algorithm.traits
        for ranks_per_worker, inner in product((1, 2), OPTIMIZERS):
            for clipping in "max_grad_norm", "clip_grad_norm_":
                if clipping != "max_grad_norm" and "identical" in traits:
                    continue  # it is an error
                options = {"ranks_per_worker": ranks_per_worker}
                used, _ = run_printed_call(form, inner, clipping, **options)
                assert used.spec == settings.spec, form
                assert bool(used.max_grad_norm) == (clipping == "max_grad_norm")
                assert used.ranks_per_worker == ranks_per_worker

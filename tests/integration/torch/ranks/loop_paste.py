"""The quick paste test: a DDP script gets only an answer's printed changes.

It counts the samples, steps and bytes behind a promised time, and times nothing.
"""

import re
from unittest import mock

import pytest
import torch
from torch import distributed

from dsgd_bench.analysis.diagnosis.findings import Diagnosis, Fault, Finding
from dsgd_bench.pytorch import BalancedSampler
from dsgd_bench.tools.standard.advice.plan import Change
from tests.integration.torch.ranks.loop_cases import (
    RANK,
    SIZE,
    gather,
    gloo_process_group,
)
from tests.support.manual import import_script
from tests.support.runs.marked_runs import (
    BATCH,
    GRADIENT_SECONDS,
    MODEL_BYTES,
    RANK_RATE,
    marked_runs,
    read_notes,
    report_with,
)

STEPS, DDP_RATE = 8, 0.01

JOBS = (
    ("allreduce", (1, 1), 3, "width accumulation"),
    ("allreduce", (2, 1), 3, "form width sampler accumulation"),
    ("adpsgd-shared", (2, 1), 4, "form width sampler accumulation"),
    ("dasgd", (2, 1), 4 / 3, "form sampler"),
    ("sgp", (1, 1, 9), 12, "form width accumulation hosts"),
    ('{kind="odsgd-colocated", warmup=0}', (1, 1), 4, "form width accumulation"),
)
"""The algorithm, each host's pace, a step in gradient times, and the due changes."""


def answer(algorithm, paces, step):
    """Return the notes and the advised row; a model takes 3 gradient times to send."""
    hosts = tuple(f"node{rank}" for rank in range(len(paces)))
    findings = [
        Finding(Fault.SLOW_RANK, (hosts[rank],), (rank,), pace)
        for rank, pace in enumerate(paces)
        if pace > 1
    ]
    link_rate = 8 * MODEL_BYTES / (3 * GRADIENT_SECONDS)
    runs = marked_runs(
        algorithm,
        [len(paces) * RANK_RATE / step] * 3,
        nodes=len(paces),
        sent=MODEL_BYTES,
        max_batch=3 * SIZE * BATCH,
        factors={"benchmark.global_batch": 8 * BATCH},
    )
    diagnosis = Diagnosis(hosts, tuple(findings), paces, healthy_rate=link_rate)
    report = report_with(diagnosis, runs)
    return read_notes(report), report.studies[0].verdicts[0].record()["ranking"][0]


def run_script(notes, samples, *, stalls):
    """Return the script's variables, and this rank's samples in each step.

    If rank 0 `stalls`, it waits until rank 1 has done more than half of the work.
    """
    from mpi4py import MPI  # spawned loaders import this module, and cannot start MPI

    lines = import_script("pasted_lines").PastedLines(notes["Train"])
    accumulation = lines.accumulation
    rate = DDP_RATE * float(re.search(r"rate by ([\d.]*\d)", notes["Tune"])[1])
    torch.manual_seed(0)
    dataset, model, steps = torch.randn(samples, 6), torch.nn.Linear(6, 1), []

    def train(model, optimizer, loader):
        taken = 0
        for number, batch in enumerate(loader, 1):
            if stalls and (RANK, number) == (0, 1):
                MPI.COMM_WORLD.recv(source=1)
            if stalls and (RANK, number) == (1, STEPS * accumulation + 1):
                MPI.COMM_WORLD.send(None, 0)
            with lines.accumulating(model, number):
                (model(batch).square().mean() / accumulation).backward()
            taken += len(batch)
            if lines.ends_step(number):
                optimizer.step()
                optimizer.zero_grad()
                steps.append(taken)
                taken = 0

    optimizer = torch.optim.SGD(model.parameters(), rate)
    return lines.execute(train, model, optimizer, dataset) | {"rate": rate}, steps


def pasted_plans_run_as_ranked():
    with gloo_process_group():
        check_plans()


def check_plans():
    tested = set()
    for algorithm, paces, step, due in JOBS:
        notes, row = answer(algorithm, paces, step)
        changes, samples = row["plan"]["changes"], STEPS * row["global_batch"]
        assert changes == [*due.split(), "rate"], (algorithm, changes)
        tested.update(changes)
        stalls = row["row"] in ("adpsgd", "dasgd")
        with mock.patch.object(
            distributed, "all_reduce", wraps=distributed.all_reduce
        ) as all_reduce:
            names, steps = run_script(notes, samples, stalls=stalls)

        shares = gather(sum(steps))
        assert (sum(shares), sum(gather(len(steps)))) == (samples, SIZE * STEPS)
        assert shares[0] < shares[1] or not stalls
        is_balanced = isinstance(names["loader"].batch_sampler, BalancedSampler)
        assert is_balanced == ("sampler" in changes)
        assert names["rate"] == pytest.approx(
            DDP_RATE * row["global_batch"] / (8 * BATCH)
        )
        if "form" in changes:
            settings = names["optimizer"]._settings.spec.settings
            assert ("communication_dtype" in settings) == ("width" in changes)
        else:
            sizes = [call.args[0].element_size() for call in all_reduce.call_args_list]
            assert sizes == [2] * STEPS
        if "hosts" in changes:
            assert f"--exclude=node2 --nodes={SIZE} " in notes["Launch"]
    assert tested == set(Change)

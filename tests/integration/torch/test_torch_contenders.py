"""A workload's sweep of contenders: its searches, its resumption and ``--confirm``."""

from pathlib import Path

import pytest

from dsgd_bench.cli import dispatch
from dsgd_bench.config.identity import trial_id
from dsgd_bench.spec.contenders import SEARCH_SEEDS
from dsgd_bench.study import simulation
from dsgd_bench.trace import trials

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_figures")]

WORKLOAD = """
import torch

def make():
    x = torch.randn(256, 8, generator=torch.Generator().manual_seed(0))
    train = torch.utils.data.TensorDataset(x, x.sum(1, keepdim=True))
    model, loss = torch.nn.Linear(8, 1), torch.nn.MSELoss()
    return {"model": model, "train": train, "loss": loss, "evaluation_batch": 256}
"""

COMMAND = (
    "simulate sweep -j 1 --workload mine.py:make --optimizer adam --batch 4 --ranks 2 "
    "--algorithms adpsgd --slowdowns delays --contenders --confirm --target-steps 10 "
    "--set study.reference_ranks=2 --set forms.accumulation=[1] "
    "--set measure.target.loss=3.0 --gradient-time 4ms"
)


def test_an_interrupted_sweep_runs_nothing_twice(tmp_path, monkeypatch):
    pytest.importorskip("torch", reason="PyTorch is not installed")
    monkeypatch.chdir(tmp_path)
    Path("mine.py").write_text(WORKLOAD)
    run_ranks, finished, interruptions = simulation._run_ranks, [], []

    def interrupt_once(job, *arguments):
        if job.trial.seed == SEARCH_SEEDS[1] and not interruptions:
            interruptions.append(job)
            raise KeyboardInterrupt
        run_ranks(job, *arguments)
        finished.append(trial_id(job.trial))

    monkeypatch.setattr(simulation, "_run_ranks", interrupt_once)
    assert dispatch.main(COMMAND.split()) != 0
    assert dispatch.main(COMMAND.split()) in (0, 4)
    assert interruptions
    assert len(finished) == len(set(finished))

    folder = Path("results/sweep")
    runs = trials.read_trials(folder / trials.SEARCHES)
    for kind in "allreduce", "adpsgd":
        trained = [x for x in trials.read_trials(folder) if x.algorithm.kind == kind]
        assert sorted(trial.seed for trial in trained) == list(range(7))
        (search,) = {trial.choice.search for trial in trained}
        (lr,) = {trial.optimizer.lr for trial in trained}
        assert lr in search.rates[1:-1]
        tried = [(x.optimizer.lr, x.seed) for x in runs if x.algorithm.kind == kind]
        assert sorted(tried) == [(x, y) for x in search.rates for y in SEARCH_SEEDS]

"""A new offer spares the stored trials, the queued jobs and the script's memory."""

import os
import subprocess
import sys
import tracemalloc
from pathlib import Path

import numpy as np
import pytest

from dsgd_bench.cli import main
from dsgd_bench.io import input_files
from dsgd_bench.study.submission import job_snapshot, plan_job
from tests.support.processes.fake_slurm import install_fake_slurm

torch = pytest.importorskip("torch", reason="PyTorch is not installed")

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

IMPORTING = """
import torch
from dsgd_bench.pytorch import Workload

def loss(output, target):
    import factor
    return factor.VALUE * (output - target).square().mean()

model = torch.nn.Linear(2, 1, bias=False)
torch.nn.init.constant_(model.weight, {weight})
data = torch.utils.data.TensorDataset(torch.ones(64, 2), torch.zeros(64, 1))
Workload(model, data, loss=loss, batch=2).offer()
"""

GENERATIVE = """
import torch, transformers
from dsgd_bench.pytorch import Workload

torch.manual_seed(0)
config = transformers.GPT2Config(vocab_size=16, n_embd=8, n_layer=1, n_head=2)
rows = [dict(input_ids=x, labels=x) for x in torch.randint(16, (32, 8))]
options = transformers.TrainingArguments("out", use_cpu=True)
model = transformers.GPT2LMHeadModel(config)
Workload.of(transformers.Trainer(model, options, train_dataset=rows)).offer()
"""

QUEUED_LOSS = """
import pathlib, sys, numpy
from dsgd_bench import problems
from dsgd_bench.study.submission import plan_job

with plan_job.restore(pathlib.Path(sys.argv[1])) as job:
    trial = job.study.trials[0]
    problem = problems.make(trial.problem, trial.seed)
    print(problem.gradient(problem.initial(), numpy.arange(2), problem.initial()))
"""


def offer(text, hash_seed=0):
    Path("train.py").write_text(text)
    variables = {"DSGD_BENCH_OFFER": "job", "PYTHONHASHSEED": str(hash_seed)}
    command = sys.executable, "train.py"
    subprocess.run(command, env=os.environ | variables, check=True)


def test_an_equal_offer_keeps_the_content_and_the_time(tmp_path, monkeypatch):
    pytest.importorskip("transformers", reason="transformers is not installed")
    monkeypatch.chdir(tmp_path)
    found = []
    for hash_seed in 1, 2:
        offer(GENERATIVE, hash_seed)
        hashes = [input_files.content_hash(Path(x)) for x in ("job.py", "job.pt")]
        found.append((hashes, Path("job.pt").stat().st_mtime_ns))
    assert found[0] == found[1]


def test_a_queued_job_trains_the_offer_and_the_modules_that_were_submitted(
    tmp_path, monkeypatch
):
    install_fake_slurm(tmp_path, monkeypatch)
    monkeypatch.setattr(job_snapshot, "MAX_COPIED_BYTES", 10)
    Path("factor.py").write_text("VALUE = 3\n")
    offer(IMPORTING.format(weight=1))
    options = "--workload=job.py:make", "--machine=machine.toml", "--set=study.ranks=2"
    assert main(["submit", "sweep", *options, "--algorithms=sgp"]) == 0
    (folder,) = (path.parent for path in Path.cwd().rglob(plan_job.REQUEST_FILE))

    def find_queued_loss():
        command = sys.executable, "-c", QUEUED_LOSS, folder
        return float(subprocess.check_output(command))

    Path("factor.py").write_text("VALUE = 50\n")
    assert find_queued_loss() == 3 * 2**2
    offer(IMPORTING.format(weight=7))
    assert find_queued_loss() == 3 * 2**2


@pytest.mark.parametrize(
    ("select", "copies"),
    [(lambda x: x, 0), (np.transpose, 0), (lambda x: x[:, 1:], 1), (list, 1)],
    ids=["whole", "transposed", "columns", "rows"],
)
def test_a_numpy_dataset_is_copied_at_most_once(select, copies, tmp_path):
    from dsgd_bench.pytorch.offer import pickler

    array = np.random.default_rng(0).random((500, 4000))
    data, path = select(array), tmp_path / "job.pt"
    tracemalloc.start()
    try:
        with path.open("wb") as file:
            pickler.dump(data, file)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < (copies + 0.1) * array.nbytes
    loaded = pickler.load(str(path))
    np.testing.assert_array_equal(loaded, data)
    loaded[0][0] = -1  # a dataset may work in place, but must not change the file
    assert pickler.load(str(path))[0][0] == data[0][0]

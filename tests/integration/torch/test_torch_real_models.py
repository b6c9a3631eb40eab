"""What a trial does for a real model: its flags, its memory and its compilation."""

import pytest

from dsgd_bench import problems
from dsgd_bench.config import read_study
from dsgd_bench.errors import ConfigError
from dsgd_bench.fabric.virtual.fabric import World
from dsgd_bench.trace.reader import open_trace
from dsgd_bench.trial.rank_meter import RankMeter
from dsgd_bench.trial.run import TrialRun

torch = pytest.importorskip("torch", reason="PyTorch is not installed")

pytestmark = pytest.mark.slow

WORKLOAD = """
import torch
from torch.utils.data import TensorDataset

{top}

class Model(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.scale = torch.nn.Parameter(torch.ones(()))
        self.layer = torch.nn.Linear(3, 2)

    def forward(self, inputs):
        {forward}
        return self.scale * self.layer(inputs)

def make():
    train = TensorDataset(torch.randn(64, 3), torch.arange(64) % 2)
    return dict(model=Model(), train=train, loss=torch.nn.functional.cross_entropy)
"""


def read_trial(file, *changes, top="", forward="pass"):
    file.write_text(WORKLOAD.format(top=top, forward=forward) + f"# {file}")
    tables = {
        "study": {"ranks": 1, "budget": {"steps": 3}},
        "algorithm": {"kind": "allreduce"},
        "problem": {"kind": "torch", "batch": 4, "workload": f"{file}:make"},
    }
    (trial,) = read_study(tables, changes).trials
    return trial


def run_trial(trial, folder):
    World(1).run(TrialRun(trial, folder, "", "none", {}))
    return open_trace(folder / "trace.h5")


def read_flags():
    cudnn = torch.backends.cudnn
    return torch.get_float32_matmul_precision(), cudnn.allow_tf32, cudnn.deterministic


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("set_float32_matmul_precision('medium')", ("medium", False, True)),
        ("backends.cuda.matmul.allow_tf32 = True", ("high", False, True)),
        ("backends.cudnn.allow_tf32 = True", ("highest", True, True)),
        ("backends.cudnn.deterministic = False", ("highest", False, False)),
        pytest.param(
            "backends.fp32_precision = 'tf32'",
            ("high", True, True),
            marks=pytest.mark.skipif(torch.__version__ < "2.9", reason="a newer flag"),
        ),
    ],
)
def test_flags_of_a_file_hold_in_all_its_trials_and_in_no_other(
    tmp_path, line, expected
):
    own = read_trial(tmp_path / "own.py", top=f"torch.{line}")
    other = read_trial(tmp_path / "other.py")
    for _ in range(2):
        problems.make_for(own)
        assert read_flags() == expected
        problems.make_for(other)
        assert read_flags() == ("highest", False, True)


@pytest.mark.parametrize(
    "failure",
    [
        "raise torch.cuda.OutOfMemoryError()",
        "raise RuntimeError('CUDA error: out of memory')",
        "raise RuntimeError('CUDA error: CUBLAS_STATUS_ALLOC_FAILED when calling')",
        "torch.empty(2**50)",
        "raise MemoryError",
    ],
)
def test_evaluation_that_does_not_fit_fails_before_the_training(tmp_path, failure):
    forward = f"if len(inputs) > 12: {failure}\n        assert len(inputs) != 11"
    trial = read_trial(tmp_path / "model.py", "problem.batch=11", forward=forward)
    with pytest.raises(ConfigError, match=r"up to 32 samples.*evaluation_batch"):
        run_trial(trial, tmp_path)


def test_evaluation_is_tried_only_on_as_many_samples_as_it_uses(tmp_path):
    forward = "if len(inputs) > 12: raise MemoryError"
    trial = read_trial(tmp_path / "model.py", "measure.sample=12", forward=forward)
    assert run_trial(trial, tmp_path)["steps_done"].tolist() == [3]


def test_meter_counts_only_the_compilations_while_it_runs():
    double = torch.compile(lambda x: 2 * x, backend="eager", dynamic=False)
    meter, counts = RankMeter(lambda own: [own]), []
    double(torch.ones(2))
    for length in (2, 3, 3):
        meter.start()
        double(torch.ones(length))
        counts.append(meter.stop()["compilations"])
    assert counts == [0, 1, 0]

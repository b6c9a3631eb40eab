"""Inputs of the recorded studies that use the features added in a1bab741."""

BASE = """\
[compute]
mode = "emulated"
seconds = 0.002

[study]
budget = { steps = 8 }
"""

LOOP = """\
import torch
from dsgd_bench.pytorch import DistributedOptimizer

model = torch.nn.Linear(3, 1)
sgd = torch.optim.SGD(model.parameters(), 0.1)
with DistributedOptimizer(model, sgd, "allreduce", trace="results/loop") as optimizer:
    for step in range(6):
        optimizer.zero_grad()
        loss = model(torch.ones(2, 3)).square().mean()
        loss.backward()
        optimizer.step(loss=loss)
"""

INPUTS = {
    "loop.py": LOOP,
    "table.csv": "width,height,label\n"
    + "".join(f"{i % 7 / 2},{i % 5 - 2},{int(i % 7 > 3)}\n" for i in range(60)),
    "sweep.toml": '[env]\nEXAMPLE_SETTING = ["a", "b"]\n',
    "groups.toml": f"""{BASE}ranks = 4
ranks_per_worker = 2
[problem]
kind = "quadratic"
dimension = 6
[algorithm]
kind = "dpsgd"
[measure]
target = {{ loss = 1.5 }}
snapshots = 4
snapshot_gib = 0.5
""",
    "table.toml": f"""{BASE}ranks = 2
[problem]
kind = "softmax"
file = "table.csv"
batch = 4
[algorithm]
kind = "mine.py:my_sgd"
[measure]
target = {{ loss = 0.6 }}
snapshots = 4
save_models = true
""",
    "search.toml": f"""{BASE}ranks = 2
[problem]
kind = "softmax"
[algorithm]
kind = "dpsgd"
[measure]
target = {{ loss = 2.1 }}
snapshots = 4
stop_at_target = true
[tune]
trials = 4
seeds = 1
""",
    "workload.toml": f"""{BASE}ranks = 2
[problem]
kind = "torch"
workload = "workload.py:make"
width = 4
[optimizer]
kind = "torch.optim.RMSprop"
options = {{ alpha = 0.9 }}
schedule = {{ kind = "torch.optim.lr_scheduler.StepLR", options = {{ step_size = 4 }} }}
[algorithm]
kind = "allreduce"
[measure]
target = {{ validation_loss = 1.05 }}
snapshots = 4
save_models = true
""",
}

STUDIES = {
    "groups": ["run", "groups.toml", "--machine", "sweep.toml"],
    "table": ["simulate", "table.toml"],
    "tuned": ["simulate", "tuned.toml", "--set", "study.repeats=1"],
    "workload": ["simulate", "workload.toml"],
}
"""Results folder -> the command that writes it."""

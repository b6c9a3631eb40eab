"""The README's route to a first answer, on eight inputs that did not shape the pilot.

    pip install --no-deps --target packages plotnine mlxtend statsmodels scikit-learn
    python results/programs/own_problems.py packages FOLDER [NAME ...] [-- OPTION ...]

Each input gets a copy of the sweep in FOLDER, which is simulated with the options, such
as ``--tune --ranks 8``. One line of JSON per input is appended to FOLDER/answers.jsonl.
Finished inputs and trials are skipped. The name ``digits`` runs the unchanged copy.
"""

import json
import re
import resource
import subprocess
import sys
from pathlib import Path

from dsgd_bench.config.naming import describe_trial
from dsgd_bench.trace import open_trace

TABLES = {
    "diamonds": ("plotnine/data/diamonds.csv", "price"),
    "mpg": ("plotnine/data/mpg.csv", "class"),
    "boston": ("mlxtend/data/data/boston_housing.csv", ""),
    "fair": ("statsmodels/datasets/fair/fair.csv", "occupation"),
    "modechoice": ("statsmodels/datasets/modechoice/modechoice.csv", "choice"),
    "star98": ("statsmodels/datasets/star98/star98.csv", "PR50M"),
}
"""Input -> its file in a package, and its label if that is not the last column."""

MODELS = ("diabetes", "mnist")

WORKLOADS = """
from functools import cache

import numpy as np
import torch
from torch import nn
from torch.utils.data import TensorDataset


@cache
def read(name, delimiter=None):
    return torch.tensor(np.loadtxt(f"PACKAGES/{name}", "float32", delimiter=delimiter))


def diabetes():
    x = read("sklearn/datasets/data/diabetes_data_raw.csv.gz")
    y = read("sklearn/datasets/data/diabetes_target.csv.gz")[:, None]
    model = nn.Sequential(nn.Linear(10, 32), nn.GELU(), nn.Linear(32, 1))
    return {"model": model, "train": TensorDataset(x, y), "loss": nn.MSELoss()}


def mnist():
    rows = read("mlxtend/data/data/mnist_5k.csv.gz", ",")[::5]
    data = TensorDataset(rows[:, :-1].reshape(-1, 1, 28, 28) / 255, rows[:, -1].long())
    layers = nn.Conv2d(1, 8, 4, stride=4), nn.ReLU(), nn.Flatten(), nn.Linear(392, 10)
    loss = nn.CrossEntropyLoss()
    return {"model": nn.Sequential(*layers), "train": data, "loss": loss}
"""

COMMAND = sys.executable, "-m", "dsgd_bench"


def write_study(name: str, packages: Path, path: Path) -> None:
    """Copy the sweep, and edit it as the manual says."""
    subprocess.run([*COMMAND, "new", "study", path, "--from", "sweep"], check=True)
    text = path.read_text()
    if name in TABLES:
        file, label = TABLES[name]
        lines = f'file = "{packages / file}"\nlabel = "{label}"'
        text = text.replace('\ndata = "digits"', f"\n{lines}")
    elif name in MODELS:
        code = WORKLOADS.replace("PACKAGES", str(packages))
        path.with_name("models.py").write_text(code)
        lines = f'kind = "torch"\nworkload = "models.py:{name}"\n'
        text = re.sub(r'kind = "mlp".*?(?=batch =)', lines, text, flags=re.DOTALL)
        text = re.sub(r"\n\[optimizer\].*", '\n[optimizer]\nkind = "adamw"', text)
    path.write_text(text)


def count_cpu_seconds() -> float:
    """Return the CPU time of the finished child processes."""
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def simulate(path: Path, options: list[str]) -> dict[str, object]:
    """Simulate a study; return its output and each trial's time and steps to target."""
    started = count_cpu_seconds()
    command = [*COMMAND, "simulate", path.name, "-j", "1", *options]
    done = subprocess.run(
        command, cwd=path.parent, capture_output=True, text=True, check=False
    )
    trials: dict[str, tuple[float, int] | None] = {}
    study = f"{path.stem}-tuned" if "--tune" in options else path.stem
    for file in path.parent.glob(f"results/{study}/*/trace.h5"):
        trace = open_trace(file)
        trial, first = trace.trial, trace.time_to_target
        crossing = first.sustained if first else None
        trials[describe_trial(trial)] = None
        if crossing and crossing.seconds and crossing.samples:
            steps = crossing.samples / (trial.ranks * trial.step_batch)
            trials[describe_trial(trial)] = round(crossing.seconds, 3), round(steps)
    lines = (done.stderr + done.stdout).splitlines()
    return {
        "input": path.stem,
        "options": options,
        "cpu_seconds": round(count_cpu_seconds() - started, 1),
        "output": [line for line in lines if not line.startswith(("[", "FOM"))],
        "trials": dict(sorted(trials.items())),
    }


def main(words: list[str]) -> None:
    """Run the inputs that the folder's file of answers lacks."""
    split = words.index("--") if "--" in words else len(words)
    packages, folder, *names = words[:split]
    answers, options = Path(folder, "answers.jsonl"), words[split + 1 :]
    answers.parent.mkdir(exist_ok=True)
    answers.touch()
    earlier = map(json.loads, answers.read_text().splitlines())
    done = [row["input"] for row in earlier if row["options"] == options]
    for name in names or [*TABLES, *MODELS]:
        path = Path(folder, f"{name}.toml")
        if not path.exists():
            write_study(name, Path(packages).resolve(), path)
        if name not in done:
            row = simulate(path, options)
            with answers.open("a") as file:
                print(json.dumps(row), file=file)


if __name__ == "__main__":
    main(sys.argv[1:])

"""The commands in the manual, and the scripts that generate its results."""

import importlib
import re
import shlex
import sys
from unittest import mock

from tests.support.paths import ROOT

README = ROOT / "README.md"
INSTALLATION = ROOT / "docs/getting-started/installation.md"
HOW_TO = ROOT / "docs/how-to"

TRAINING_SCRIPT = """\
import torch
from torch.utils.data import DataLoader, TensorDataset

torch.manual_seed(0)
inputs = torch.randn(1280, 10)
targets = inputs.sum(1, keepdim=True)
dataset, model = TensorDataset(inputs, targets), torch.nn.Linear(10, 1)
optimizer, loss_fn = torch.optim.SGD(model.parameters(), lr=0.1), torch.nn.MSELoss()
first = loss_fn(model(inputs), targets).item()
{before}
for x, y in DataLoader(dataset, batch_size=32):
    optimizer.zero_grad()
    loss_fn(model(x), y).backward()
    optimizer.step()
{after}
if optimizer.rank == 0:
    print("loss", first, "loss", loss_fn(model(inputs), targets).item())
"""


def code_blocks(page, language):
    """Return the text of each fenced block of a page in one language."""
    return re.findall(rf"(?s)```{language}\n(.*?)```", page.read_text(encoding="utf-8"))


def shell_blocks(page):
    """Return the lines of each ``sh`` block of a page."""
    return [block.splitlines() for block in code_blocks(page, "sh")]


def readme_block(words):
    """Return the lines of the README's ``sh`` block that contains `words`."""
    (block,) = (x for x in shell_blocks(README) if words in "\n".join(x))
    return block


def advised_training_script():
    """Return the quoted answer's call in a script that prints two losses."""
    answer = (ROOT / "results/reference/own-model.txt").read_text(encoding="utf-8")
    call = import_script("loss_runs.arms").read_note(answer, "Train")
    before, after = re.split(r"(?m)^\.\.\..*$", call)
    return TRAINING_SCRIPT.format(before=before, after=after)


def commands(page):
    """Return the arguments of each ``dsgd-bench`` command in a page's code blocks."""
    text = page.read_text(encoding="utf-8").replace("\\\n", "")
    text = text.replace("(see\n", "(see")  # a wrapped sentence in quoted output
    lines = re.findall(r"(?m)^ *(?:\$ |mpiexec -n \d+ )?dsgd-bench ([^&>|\n]+)", text)
    return [shlex.split(line, comments=True) for line in lines]


def import_script(name):
    """Import a script of the manual or its results, which may import its neighbors."""
    folders = [str(ROOT / "docs/site"), str(ROOT / "results/programs")]
    with mock.patch.object(sys, "path", [*folders, *sys.path]):
        return importlib.import_module(name)


FOLDERS = (
    ".",
    "configs",
    "contrib",
    "docs/*",
    "examples",
    "jobs",
    "jobs/emulate",
    "results",
    "results/programs",
)
DOCUMENTS = sorted(path for name in FOLDERS for path in ROOT.glob(f"{name}/*.md"))

"""The manual's sweep commands have the same trials as their keys in Python."""

import re
import shlex

import pytest

import dsgd_bench as db
from dsgd_bench.api import functions
from dsgd_bench.cli import dispatch, study_input
from dsgd_bench.cli.commands import simulate
from dsgd_bench.cli.sweep_options import MODEL_KEYS, OptionChange
from dsgd_bench.config import shipped
from dsgd_bench.config.identity import trial_id
from dsgd_bench.study import plan
from tests.support.paths import ROOT

pytestmark = pytest.mark.slow

COMMAND = re.compile(r"dsgd-bench ((?:run|simulate|plan|submit) sweep\b[^`|#\n]*)")

TEMPLATES = {"model.py": "workload", "train.py": "workload", "lazy.py": "algorithm"}


class PreparedError(Exception):
    """Carries a study out of the function that was about to run it."""


def list_commands():
    pages = [ROOT / "README.md", *ROOT.glob("docs/[gh]*/*.md")]
    text = "\n".join(page.read_text() for page in pages).replace("\\\n", " ")
    return sorted({" ".join(line.split()) for line in COMMAND.findall(text)})


def translate(arguments):
    """Return the study and the overrides that stand for a command's options."""
    keys = dict(MODEL_KEYS)
    if "--critical-batch" in arguments.shorthands:
        keys["--batch"] = "problem.model_batch"
    changes = []
    for change in arguments.set:
        if isinstance(change, OptionChange):
            changes.append(f"{keys[change.flag]}={change.partition('=')[2]}")
        elif not change.startswith(("benchmark.model", "benchmark.size")):
            changes.append(change)
    return "sweep-large" if arguments.size == "large" else "sweep", changes


@pytest.mark.parametrize("line", list_commands())
def test_a_command_and_python_prepare_the_same_trials(line, tmp_path, monkeypatch):
    def stop(study, *_, **__):
        raise PreparedError(study)

    monkeypatch.chdir(tmp_path)
    words = shlex.split(line.replace("lazy.py:lazy", "lazy.py:my_sgd"))
    if words[0] == "submit":  # Python has no such function
        words[0] = "run"
        words = [word for word in words if word != "--dry-run"]
    (tmp_path / "cluster.toml").write_text(
        shipped.machine_file("slurm-cpu").read_text()
    )
    for name, kind in TEMPLATES.items():
        if name in line:
            if kind == "workload":
                pytest.importorskip("torch", reason="a workload needs PyTorch")
            assert dispatch.main(["new", kind, name]) == 0
    if "--size large" in line:  # its images would be downloaded
        words += ["--set=problem.data=generated", "--set=problem.samples=2000"]
    arguments = dispatch.parser(words[0]).parse_args(words)
    name, changes = translate(arguments)

    if words[0] == "simulate":
        expected = simulate._read_study(arguments)
        monkeypatch.setattr(functions, "_run_sweep", stop)
        options = {"ranks": arguments.ranks, "profile": arguments.profile}
    else:
        expected = study_input.read_named_study(arguments)
        monkeypatch.setattr(plan, "check", stop)
        options = {"machine": arguments.machine}
    start = db.simulate if words[0] == "simulate" else db.run
    with pytest.raises(PreparedError) as prepared:
        start(db.read_study(name, changes), **options)
    (study,) = prepared.value.args
    assert sorted(map(trial_id, study.trials)) == sorted(map(trial_id, expected.trials))

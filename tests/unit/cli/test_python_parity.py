"""A request gives the same trials through the command line and through Python."""

import re
import shlex
from pathlib import Path

import pytest

import dsgd_bench as db
from dsgd_bench.cli import dispatch
from dsgd_bench.config import shipped
from dsgd_bench.config.identity import trial_id
from dsgd_bench.config.overrides.options import LIST_OPTIONS
from dsgd_bench.config.to_toml import format_value
from dsgd_bench.host import environment
from dsgd_bench.spec.request import STUDY_KEYS
from dsgd_bench.study import allocation
from dsgd_bench.study.resolution import resolve
from dsgd_bench.study.reuse import adoption
from dsgd_bench.tools.tuning import study_tuning
from tests.support.paths import ROOT
from tests.support.studies.command_requests import (
    parse_request,
)

pytestmark = pytest.mark.slow

COMMAND = re.compile(r"dsgd-bench ((?:run|simulate|plan|submit) sweep\b[^`|#\n]*)")

TEMPLATES = {
    "job.py": "workload",
    "model.py": "workload",
    "train.py": "workload",
    "lazy.py": "algorithm",
}


MACHINE = """\
profile = "ethernet-25"
links.bandwidth = 1e9
[slurm]
template = "mpich.sbatch.j2"
time = "60"
ranks_per_node = 4
"""


class ResolvedError(Exception):
    """Carries a study out of the function that was about to run or tune it."""


@pytest.fixture
def find_trials(tmp_path, monkeypatch):
    """Return a function that calls another, and gives the ids that it would run."""

    def stop(study, *_, **__):
        raise ResolvedError(study)

    def find(function, *arguments, **options):
        with pytest.raises(ResolvedError) as resolved:
            function(*arguments, **options)
        return sorted(map(trial_id, resolved.value.args[0].trials))

    monkeypatch.chdir(tmp_path)
    for name in environment.THREAD_VARIABLES:  # commands set them
        monkeypatch.setenv(name, "1")
    monkeypatch.setattr(adoption, "adopt", stop)
    monkeypatch.setattr(study_tuning, "tune_study", stop)
    monkeypatch.setattr(allocation, "check_launchable", lambda *_: None)
    return find


@pytest.mark.parametrize("command", ["run", "simulate", "tune"])
@pytest.mark.parametrize(
    ("changes", "options"),
    [
        ([], {"ranks": 6}),
        ([], {"ranks": 17}),  # the digits get a critical batch
        (["study.nodes=[1,2]"], {"machine": "cluster.toml"}),
    ],
)
def test_a_command_and_its_function_take_the_same_trials(
    command, changes, options, find_trials
):
    Path("cluster.toml").write_text(MACHINE)
    changes = [*changes, "axes.algorithms=['adpsgd']", "axes.slowdowns=['none']"]
    words = [f"--set={change}" for change in changes]
    words += [f"--{name}={value}" for name, value in options.items()]
    by_command = find_trials(dispatch.main, [command, "sweep", *words])
    study = db.read_study("sweep", changes)
    assert find_trials(getattr(db, command), study, **options) == by_command


def list_commands():
    pages = [ROOT / "README.md", *ROOT.glob("docs/[gh]*/*.md")]
    text = "\n".join(page.read_text() for page in pages).replace("\\\n", " ")
    return sorted({" ".join(line.split()) for line in COMMAND.findall(text)})


def translate(request):
    """Return the study and the overrides that stand for a request's options."""
    keys = dict(STUDY_KEYS)
    if "--critical-batch" in request.options:
        keys["--batch"] = "problem.model_batch"
    changes = []
    for change in request.changes:
        if isinstance(change, str):
            changes.append(change)
        elif change.flag != "--size":
            flag, values = change
            value = values if values[1:] or flag in LIST_OPTIONS else values[0]
            changes.append(f"{keys[flag]}={format_value(value)}")
    is_large = request.options.get("--size") == ["large"]
    return "sweep-large" if is_large else "sweep", changes


@pytest.mark.parametrize("line", list_commands())
def test_a_command_of_the_manual_has_the_trials_of_its_keys(
    line, tmp_path, find_trials
):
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
    if line.endswith("simulate sweep --workload job.py:make"):  # an offer measures it
        words += ["--gradient-time=4ms"]
    if "slurm-gpu" in line:  # its GPUs would need CuPy
        words += ["--set=compute.device=cpu"]
    request = parse_request(*words)
    expected = resolve(request).study
    start, options = db.run, {"machine": request.cluster.machine}
    cluster = request.cluster
    if cluster.bandwidth:  # Python takes these two options from a machine file
        keys = f"ranks_per_node = {cluster.gpus_per_node or 0}\n"
        Path("own.toml").write_text(f"{keys}links.bandwidth = {cluster.bandwidth}\n")
        options["machine"] = "own.toml"
    if words[0] == "simulate":
        start = db.simulate
        options |= {"ranks": request.ranks or None, "profile": cluster.profile}
    found = find_trials(start, db.read_study(*translate(request)), **options)
    assert found == sorted(map(trial_id, expected.trials))

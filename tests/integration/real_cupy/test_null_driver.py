"""Studies on the newest CuPy, over a driver that runs no kernel."""

import json
import subprocess
import sys
from importlib import metadata

import pytest

from dsgd_bench.trace import reader
from tests.support import null_driver

pytestmark = [
    pytest.mark.timeout(960),
    pytest.mark.usefixtures("no_figures"),
    pytest.mark.skipif(not null_driver.BUILDS.exists(), reason="run make test-cupy"),
]

SWEEP = (
    *("run", "sweep", "--slowdowns", "2x,large-messages"),
    *("--set=compute.mode=measured", "--set=compute.device=cuda"),
    *("--set=study.ranks=2", "--set=study.budget.samples=96"),
    *("--set=forms.accumulation=[1,2]", "--set=large_messages.parameters=100000"),
)
FORMS = {"allreduce-bucketed", "adpsgd-shared", "dasgd", "osgp", "odsgd-colocated"}

STUDY = """
[problem]
kind = "mlp"
data = "digits"
hidden = [8]
batch = 4
[study]
ranks = 2
budget = { steps = 24 }
[compute]
device = "cuda"
"""
LATER_PHASES = """
[[algorithm]]
kind = "odsgd-colocated"
warmup = 9
memory = 0.5
[[algorithm]]
kind = ["diloco", "noloco"]
every = 8
[[algorithm]]
kind = "postlocal"
after = 0.03
"""
BALANCING = """
accumulation = [1, 3]
keep_batch = true
balance_steps = true
[[algorithm]]
kind = "allreduce-balanced"
buckets = [0, 2]
drop_stragglers = [false, true]
[[slowdown]]
kind = "constant"
ranks = [0]
factor = 10
"""
PAUSES = """
[measure]
evaluate_every = 0.05
average_window = 0.1
[optimizer]
kind = "adamw"
clip = 0.1
[[algorithm]]
kind = ["allreduce", "adpsgd", "dasgd", "sgp"]
"""
GROUPS = """
accumulation = 3
[[algorithm]]
kind = ["allreduce-bucketed", "adpsgd"]
"""


def run_command(folder, *words, ranks=2, **variables):
    """Return the output of ``dsgd-bench``, whose ranks log into `folder`."""
    launcher = ["mpiexec", "-n", str(ranks)] if ranks else []
    variables |= {"NULL_DRIVER_LOG": str(folder), "MPIEXEC_TIMEOUT": "900"}
    process = subprocess.run(
        [*launcher, sys.executable, "-m", "dsgd_bench", *words],
        cwd=folder,
        env=null_driver.driver_environment() | variables,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=930,
        check=False,
    )
    output = process.stdout + process.stderr
    # Without kernels, verification may fail, and the target may be missed.
    assert process.returncode in (0, 3, 4), output
    assert not list(folder.glob("results/*/*/ERROR")), output
    return " ".join(output.split())


def list_events(folder):
    """Return the first uses and illegal calls; all ranks must log every trial."""
    logs = [path.read_text().splitlines() for path in folder.glob("rank*.jsonl")]
    trials = len(list(folder.glob("results/*/*/trace.h5")))
    assert {len(lines) for lines in logs} == {trials}
    entries = [json.loads(line) for lines in logs for line in lines]
    return [
        (entry["kind"], event)
        for entry in entries
        for event in entry["events"]
        if event.startswith(("kernel", "graph", "illegal"))
    ]


def opens_only_ascii_handles():
    (cupy,) = metadata.distributions(
        name="cupy-cuda13x", path=[str(null_driver.BUILDS / "newest")]
    )
    return cupy.version == "14.3.0"


@pytest.mark.parametrize(
    ("nodes", "handles"), [(1, "arbitrary"), (1, "ASCII"), (2, "arbitrary")]
)
@pytest.mark.slow
def test_the_sweep_finishes_in_both_widths_without_first_uses(tmp_path, nodes, handles):
    variables = {"NULL_DRIVER_NODES": str(nodes)}
    if handles == "ASCII":
        variables["NULL_DRIVER_ASCII_HANDLES"] = "1"
    output = run_command(tmp_path, *SWEEP, **variables)

    traces = list(map(reader.open_trace, tmp_path.glob("results/sweep/*/trace.h5")))
    widths = {form: set() for form in FORMS}
    for spec in (trace.trial.algorithm for trace in traces):
        if spec.kind in FORMS:
            widths[spec.kind].add(
                spec.settings.get("communication_dtype") == "bfloat16"
            )
    assert widths == {form: {False, True} for form in FORMS}
    falls_back = nodes == 1 and handles != "ASCII" and opens_only_ascii_handles()
    windows = {trace.provenance["gpu_transport"]["windows"] for trace in traces}
    assert windows == {"staged" if falls_back or nodes > 1 else "ipc"}
    warning = "because CuPy 14.3.0 cannot open IPC handles: install another version"
    assert (warning in output) == falls_back
    assert list_events(tmp_path) == []


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("tables", "group"),
    [(LATER_PHASES, 1), (BALANCING, 1), (PAUSES, 1), (GROUPS, 2)],
    ids=["later phases", "balancing", "pauses", "groups"],
)
def test_no_timed_step_has_a_first_use(tmp_path, tables, group):
    (tmp_path / "study.toml").write_text(STUDY + tables)
    words = ["run", "study.toml", f"--set=study.ranks={2 * group}"]
    words.append(f"--set=study.ranks_per_worker={group}")
    run_command(tmp_path, *words, ranks=2 * group, NULL_DRIVER_ASCII_HANDLES="1")
    assert list_events(tmp_path) == []


@pytest.mark.exhaustive
def test_the_doctor_tests_ipc(tmp_path):
    output = run_command(tmp_path, "doctor", ranks=0)
    if opens_only_ascii_handles():
        assert "handicaps AD-PSGD, because CuPy 14.3.0 cannot open IPC" in output
    else:
        assert "are not atomic" in output  # since no kernel runs

"""The step runner of ``.ci/run``: counts, times, queues and resumption."""

import json
import os
import re
import shutil
import signal
import subprocess
import sys

import pytest

from tests.support.paths import ROOT

pytestmark = [
    pytest.mark.exhaustive,  # every case waits for a runner and its steps
    pytest.mark.skipif(not shutil.which("git"), reason="there is no Git"),
]

INTERRUPTED_PLAN = """
echo a >>out/ran; echo '2 passed, 0 failed, 1 skipped'
echo b >>out/ran; test -e out/stopped

test -e out/stopped || { touch out/stopped; kill -$NUMBER $PPID; exec sleep 600; }
echo c >>out/ran; echo '3 passed, 0 failed, 0 skipped'
"""
"""On the first run, the second step fails and the third one stops the runner."""


@pytest.fixture
def run(tmp_path):
    """Return a function that runs a plan in a small Git repository."""
    env = {k: v for k, v in os.environ.items() if not k.startswith("GIT_")}
    (tmp_path / "out").mkdir()
    (tmp_path / ".gitignore").write_text("/out/\n")
    (tmp_path / "source.py").write_text("1")
    for words in (["init", "--quiet"], ["add", "."]):
        subprocess.run(["git", *words], cwd=tmp_path, env=env, check=True)

    def run(plan, number=signal.SIGTERM, **variables):
        return subprocess.run(
            [sys.executable, "-S", ROOT / ".ci/steps.py", "out/ci"],
            input=plan,
            cwd=tmp_path,
            env=env | {"NUMBER": str(int(number))} | variables,
            capture_output=True,
            text=True,
            check=False,
        )

    return run


def steps_run(folder):
    return "".join((folder / "out/ran").read_text().split())


def test_counts_are_added_and_a_failure_stops_no_other_step(run):
    done = run("""
        printf '%s passed, 2 failed, 3 skipped\\n' 9 1; false
        false
        & echo '10 passed, 0 failed, 0 skipped'

        echo '== 1 failed, 100 passed, 7 deselected, 2 errors in 61.0s (0:01:01) =='
    """)
    assert done.returncode == 1
    assert done.stdout.endswith("\n111 passed, 6 failed, 3 skipped\n")
    assert (
        len(re.findall(r"(?m)^== .*: (?:done|FAILED) in \d+:\d\d$", done.stdout)) == 4
    )
    rows = re.findall(r"(?m)^ +\d+:\d\d +(\d+) +(\d+) +\d+  ", done.stdout)
    assert rows == [("1", "2"), ("0", "1"), ("10", "0"), ("100", "3")]


def test_queues_run_side_by_side_and_their_outputs_do_not_mix(run):
    done = run("""
        echo m1; touch out/m; until test -e out/s; do sleep 0.05; done; echo m2
        & echo s1; until test -e out/m; do sleep 0.05; done; touch out/s; echo s2
        & sleep 0.2; touch out/last

        test -e out/last
    """)
    assert done.returncode == 0
    assert "\nm1\nm2\n" in done.stdout
    assert "\ns1\ns2\n" in done.stdout


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM], ids=str)
def test_only_passed_steps_are_skipped_after_an_interruption(run, tmp_path, number):
    stopped = run(INTERRUPTED_PLAN, number)
    assert stopped.returncode == 128 + number
    assert stopped.stdout.endswith("the same command resumes the run\n")
    resumed = run(INTERRUPTED_PLAN)
    assert resumed.returncode == 0
    assert resumed.stdout.endswith("\n5 passed, 0 failed, 1 skipped\n")
    assert steps_run(tmp_path) == "ab" + "bc"
    run(INTERRUPTED_PLAN)
    assert steps_run(tmp_path) == "ab" + "bc" + "abc"


def test_only_the_failed_steps_of_a_complete_run_are_repeated(run, tmp_path):
    plan = "echo a >>out/ran\necho b >>out/ran; test -e out/repaired"
    assert run(plan).returncode == run(plan).returncode == 1
    (tmp_path / "out/repaired").touch()
    assert run(plan).returncode == 0
    assert steps_run(tmp_path) == "ab" + "b" + "b"


def test_the_recorded_time_includes_the_interrupted_run(run, tmp_path):
    run(INTERRUPTED_PLAN)
    path = tmp_path / "out/ci/progress.json"
    progress = json.loads(path.read_text())
    assert progress["seconds"] > 0
    path.write_text(json.dumps(progress | {"seconds": 100 * 60}))
    resumed = run(INTERRUPTED_PLAN)
    table = (tmp_path / "out/ci/times.txt").read_text()
    assert table in resumed.stdout
    assert int(re.search(r"(\d+):\d\d +elapsed", table)[1]) >= 100


@pytest.mark.parametrize("change", ["edit", "new file", "option", "plan", "no git"])
def test_any_change_starts_the_run_afresh(run, tmp_path, change):
    variables = {"GIT_DIR": "missing"} if change == "no git" else {}
    run(INTERRUPTED_PLAN, **variables)
    if change in ("edit", "new file"):
        (tmp_path / ("source.py" if change == "edit" else "new.py")).write_text("2")
    if change == "option":
        variables["PYTEST_ADDOPTS"] = "-k other"
    resumed = run(INTERRUPTED_PLAN + "true" * (change == "plan"), **variables)
    assert "not resuming" in resumed.stdout
    assert steps_run(tmp_path) == "ab" + "abc"

"""Provenance: which facts about host, software and environment are recorded."""

import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from dsgd_bench.host import placement, provenance
from dsgd_bench.io.redaction import WITHHELD


def test_provenance_is_json_and_complete():
    record = json.loads(json.dumps(provenance.collect()))
    assert set(record) == {"time_utc", "host", "software", "commit", "environment"}
    assert record["host"]["memory_bytes"] > 0
    assert record["software"]["python"] == ".".join(map(str, sys.version_info[:3]))
    assert "numpy" in record["software"]["packages"]


def test_the_time_is_utc_to_the_second():
    pattern = r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ"
    assert re.fullmatch(pattern, provenance.collect()["time_utc"])


@pytest.mark.parametrize(
    "name",
    [
        "SLURM_JWT",
        "SLURM_JOB_API_TOKEN",
        "UCX_SECRET",
        "CUDA_LICENSE_KEY",
        "FI_PROVIDER_PASSWORD",
        "OMPI_MCA_credential",
        "PMIX_MCA_auth",
    ],
)
def test_withholds_variables_with_secret_names(name):
    assert provenance.recorded_variables({name: "hunter2"}) == {name: WITHHELD}


def test_withholds_logins_in_urls():
    recorded = provenance.recorded_variables(
        {"PMIX_SERVER": "tcp4://me:hunter2@host:80/x"}
    )
    assert recorded == {"PMIX_SERVER": f"tcp4://{WITHHELD}@host:80/x"}


def test_records_only_variables_that_affect_measurements():
    variables = {
        "AWS_SECRET_ACCESS_KEY": "x",
        "HOME": "/home/me",
        "USER": "me",
        "MY_OMP_NUM_THREADS": "4",
        "OMP_NUM_THREADS": "1",
        "SLURM_JOB_ID": "17",
        "UCX_TLS": "tcp,self",
    }
    assert provenance.recorded_variables(variables) == {
        "OMP_NUM_THREADS": "1",
        "SLURM_JOB_ID": "17",
        "UCX_TLS": "tcp,self",
    }


def test_cores_follow_the_cpu_affinity():
    host = provenance.describe_host()
    assert set(host.cpus_allowed) == os.sched_getaffinity(0)
    assert 1 <= host.cores_allowed <= len(host.cpus_allowed)


def test_hardware_threads_of_one_core_count_once(monkeypatch):
    siblings = {0: "0,2", 1: "1,3", 2: "0,2", 3: "1,3"}
    monkeypatch.setattr(placement, "allowed_cpus", lambda: {0, 1, 2})
    monkeypatch.setattr(
        provenance, "_read_value", lambda path: siblings[int(path.split("/cpu")[-1][0])]
    )
    assert provenance.physical_cores() == 2


def test_no_mpi_library_is_loaded_or_reported_without_mpi():
    code = (
        "import sys; from dsgd_bench.host import environment, "
        "provenance;provenance.collect(); print(environment.libmpi_path(), 'mpi4py' "
        "in sys.modules)"
    )
    done = subprocess.run(
        [sys.executable, "-c", code], check=True, capture_output=True, text=True
    )
    assert done.stdout.split() == ["None", "False"]


def git(folder: Path, *arguments: str) -> None:
    identity = ["-c", "user.name=A", "-c", "user.email=a@b"]
    subprocess.run(
        ["git", *identity, *arguments], cwd=folder, check=True, capture_output=True
    )


@pytest.fixture
def checkout(tmp_path):
    """Return a checkout with one commit that holds a package."""
    package = tmp_path / "dsgd_bench"
    package.mkdir()
    (package / "provenance.py").write_text("first\n")
    git(tmp_path, "init")
    git(tmp_path, "add", ".")
    git(tmp_path, "commit", "-m", "First")
    return package


def test_clean_checkout_reports_its_commit(checkout):
    result = provenance.git_commit(checkout)
    assert re.fullmatch("[0-9a-f]{40}", result.hash)
    assert result.dirty is False


def test_an_installed_package_has_the_commit_of_its_build(tmp_path):
    path = tmp_path / "commit.json"
    assert provenance.built_commit(path) is None
    path.write_text('{"hash": "abc", "dirty": true}')
    assert provenance.built_commit(path) == provenance.GitCommit("abc", dirty=True)
    path.write_text("{")
    assert provenance.built_commit(path) is None


def test_a_changed_checkout_is_dirty(checkout):
    (checkout / "provenance.py").write_text("second\n")
    assert provenance.git_commit(checkout).dirty is True


def test_the_index_of_the_checkout_is_not_rewritten(checkout):
    index = checkout.parent / ".git/index"
    before = index.read_bytes()
    os.utime(checkout / "provenance.py", (0, 0))  # a plain `git status` would store it
    assert provenance.git_commit(checkout).dirty is False
    assert index.read_bytes() == before


def test_installation_inside_an_unrelated_checkout_has_no_commit(checkout):
    installed = checkout.parent / "venv" / "dsgd_bench"
    installed.mkdir(parents=True)
    (installed / "provenance.py").write_text("installed\n")
    assert provenance.git_commit(installed) is None

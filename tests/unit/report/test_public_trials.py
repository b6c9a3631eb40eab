"""What leaves a folder has no secret and no error message; every secret is a dummy."""

import json

import msgspec
import pytest

from dsgd_bench.config.identity import trial_id
from dsgd_bench.io.trial_folder import TrialFolder
from dsgd_bench.report import read_report
from dsgd_bench.report.report import render_text_files
from dsgd_bench.spec.job import Job
from dsgd_bench.spec.trial import AlgorithmSpec
from dsgd_bench.tools.bundles.bundle_staging import StagingFolder
from dsgd_bench.tools.bundles.publishing import PublishingPolicy
from dsgd_bench.tools.history import archive, run_set
from tests.support.runs import synthetic
from tests.support.runs.private_results import (
    MACHINE,
    PROVENANCE,
    private_markers,
    save,
)

pytestmark = pytest.mark.usefixtures("any_trace_is_valid")


def find_secrets(texts):
    """Return the markers, except the names and facts of hosts."""
    found = private_markers(*map(str.encode, texts))
    found.discard(PROVENANCE["host"]["added_later"].encode())
    return {word for word in found if not word.startswith(b"NAME")}


def test_settings_that_differ_only_in_a_secret_stay_apart(tmp_path):
    for token, query in ("SECRETa", "SECRETb"), ("SECRETc", "SECRETd"):
        url = f"https://data.invalid/x?sig={query}"
        save(tmp_path, settings={"hf_token": token, "url": url})
    report = read_report(tmp_path)
    texts = render_text_files(report, [], tmp_path)
    assert find_secrets(texts.values()) == set()
    (study,) = json.loads(texts["summary.json"])["studies"]
    tokens = {point["settings"]["problem.hf_token"] for point in study["points"]}
    assert tokens == {"(withheld)", "(withheld) 2"}


def test_an_error_is_printed_but_not_written(tmp_path, no_figures):
    save(tmp_path)
    save(tmp_path, repeat=1, reason="the server refused ERRORtext")
    report = read_report(tmp_path).write(tmp_path)
    assert "ERRORtext" in report.terminal()
    assert find_secrets(path.read_text() for path in report.files) == set()
    assert "1 of 2 runs crashed" in (tmp_path / "report.md").read_text()


def test_a_secret_of_an_algorithm_is_not_in_its_label(tmp_path):
    algorithm = AlgorithmSpec("sgp", {"api_key": "SECRETa"})
    trial = msgspec.structs.replace(synthetic.make_trial(), algorithm=algorithm)
    synthetic.save(synthetic.make_trace(trial, moments=10), tmp_path)
    texts = render_text_files(read_report(tmp_path), [], tmp_path)
    assert find_secrets(texts.values()) == set()
    assert "sgp, (withheld)" in texts["summary.csv"]


def test_a_trial_without_secrets_does_not_undo_the_redaction(tmp_path):
    save(tmp_path)
    trial = synthetic.make_trial()
    trial = msgspec.structs.replace(trial, algorithm=AlgorithmSpec("sgp"))
    folder = TrialFolder(tmp_path / trial_id(trial))
    folder.path.mkdir()
    Job(tmp_path.name, trial, MACHINE).write(folder.path / "job.json")
    folder.omit("memory: it does not fit")
    report = read_report(tmp_path)
    assert "omitted" in [state for _, state in report.status().states]
    assert find_secrets(render_text_files(report, [], tmp_path).values()) == set()


def test_the_trials_of_a_bundle_have_no_error(tmp_path):
    save(tmp_path / "toy")
    save(tmp_path / "toy", repeat=1, reason="the server refused ERRORtext")
    staging = StagingFolder(tmp_path / "staged", PublishingPolicy())
    staging.add(read_report(tmp_path / "toy").studies)
    paths = [path for path in (tmp_path / "staged").rglob("*") if path.is_file()]
    assert "ERROR" in [path.name for path in paths]
    assert private_markers(*(path.read_bytes() for path in paths)) == set()


def test_an_archive_has_no_host_name(tmp_path):
    save(tmp_path / "toy")
    path = tmp_path / "archive.db"
    assert archive.add_runs(path, run_set.read_runs(tmp_path / "toy")) == 1
    assert PROVENANCE["host"]["name"].encode() not in path.read_bytes()

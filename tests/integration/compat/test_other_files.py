"""The files of ``other_files.py`` that need no PyTorch, and the meaning of compute."""

from pathlib import Path

import h5py
import numpy as np
import pytest

import dsgd_bench as db
from dsgd_bench import report
from dsgd_bench.analysis.verification.invariants import verify_trace
from dsgd_bench.config.identity import trial_id
from dsgd_bench.host.provenance import built_commit
from dsgd_bench.tools.bundles import bundle, bundle_revisions
from tests.integration.compat.released_data import unpack
from tests.integration.compat.released_names import figures_of_merit


@pytest.fixture(scope="module")
def stored(tmp_path_factory):
    return unpack("15304ff8-files", tmp_path_factory.mktemp("files"))


def test_the_commit_of_a_distribution_is_read(stored):
    commit = built_commit(stored / "commit.json")
    assert commit.hash.startswith("15304ff8")
    assert commit.dirty is False


def test_a_synthetic_trial_keeps_its_id_and_its_figures(stored):
    (path,) = stored.glob("results/synthetic/*/trace.h5")
    trace = db.open_trace(path)
    assert not verify_trace(trace).failed
    assert trial_id(trace.trial) == path.parent.name
    lines = report.read_report(path.parents[1]).status().fom_lines()
    released = figures_of_merit((stored / "synthetic.fom").read_text())
    assert released.items() <= figures_of_merit("\n".join(lines)).items()


def test_a_bundle_with_the_earlier_roll_back_is_not_called_edited(stored):
    checked = bundle.check_bundle(stored / "rollback.tar.gz")
    assert checked.differences == ()
    assert bundle_revisions.SKIPPED_ROLLBACK in checked.skipped


@pytest.mark.parametrize(
    ("release", "has_loading"), [("32a2772e", False), ("15304ff8", True)]
)
def test_both_forms_of_schema_9_account_for_a_step_once(release, has_loading, tmp_path):
    (path,) = Path(unpack(release, tmp_path)).glob("results/workload/*/trace.h5")
    trace = db.open_trace(path)
    with h5py.File(path) as file:
        assert file.attrs["dsgd_schema_version"] == 9
        assert ("loading" in file) == has_loading
        stored = file["compute"][()] + (file["loading"][()] if has_loading else 0.0)
    np.testing.assert_array_equal(trace["loading"] + trace["compute"], stored)
    assert not verify_trace(trace).failed

"""Across releases, `verify` requires the measurements, and reports changed verdicts."""

import csv
import io
import json
from dataclasses import replace

import h5py
import pytest

from dsgd_bench import __version__
from dsgd_bench.cli import dispatch
from dsgd_bench.report import study
from dsgd_bench.report.export.summary_files import JSON_SCHEMA_VERSION
from dsgd_bench.tools.bundles.bundle import check_bundle
from dsgd_bench.trace import safe_read
from tests.integration.compat.released_data import unpack
from tests.support.runs.bundle_files import repack

pytestmark = pytest.mark.slow

each_release = pytest.mark.parametrize("release", ["0.6.0", "0.7.0", "0.8.0", "0.9.0"])
each_study = pytest.mark.parametrize("name", ["standard", "sweep", "corrected"])


def read_bundle(release, name, folder):
    root = unpack(f"published-{release}", folder) / name
    files = [path for path in sorted(root.rglob("*")) if path.is_file()]
    return {path.relative_to(root).as_posix(): path.read_bytes() for path in files}


def edit_table(members, column, value):
    header, *rows = csv.reader(io.StringIO(members["report/summary.csv"].decode()))
    rows[-1][header.index(column)] = value
    text = io.StringIO()
    csv.writer(text).writerows([header, *rows])
    members["report/summary.csv"] = text.getvalue().encode()


@each_release
@each_study
def test_a_bundle_passes_until_a_measurement_changes(release, name, tmp_path, capsys):
    members, path = read_bundle(release, name, tmp_path), tmp_path / "b.tar.gz"
    repack(members, path, sums=members["SHA256SUMS"])
    assert dispatch.main(["verify", str(path)]) == 0
    if name == "standard" and release != "0.9.0":  # which raised the critical batch
        assert "\nchanged: " in capsys.readouterr().out

    edit_table(members, "samples_per_second [1/s]", "12345")
    assert dispatch.main(["verify", str(repack(members, path))]) == 3
    assert capsys.readouterr().out.count("\ndiffers: ") == 1


@pytest.mark.ci
@pytest.mark.parametrize("release", ["0.11.0", "0.12.0"])
def test_a_sweep_passes_with_either_meaning_of_printed(release, tmp_path):
    members = read_bundle(release, "sweep", tmp_path)
    checked = check_bundle(repack(members, tmp_path / "b.tar.gz"))
    assert checked.differences == ()
    is_changed = any("printed" in change for change in checked.changed_verdicts)
    assert is_changed == (release == "0.12.0")


@pytest.mark.parametrize("name", ["sweep", "standard"])
def test_the_bundles_of_the_shipped_studies_pass(name, tmp_path):
    path = unpack("sweep-0.8.0", tmp_path) / f"{name}.tar.gz"
    assert check_bundle(path).differences == ()


@each_release
def test_a_changed_trace_fails_despite_matching_checksums(release, tmp_path):
    members = read_bundle(release, "corrected", tmp_path)
    name = next(name for name in members if name.endswith("trace.h5"))
    trace = tmp_path / "corrected" / name
    with h5py.File(trace, "r+") as file:
        file["compute"][0, 5] /= 2
    safe_read.seal(trace)
    members[name] = trace.read_bytes()
    differences = check_bundle(repack(members, tmp_path / "b.tar.gz")).differences
    assert any("compute" in difference for difference in differences)


def test_other_conditions_speedups_and_winners_are_only_reported(tmp_path, monkeypatch):
    compare_configs = study.compare_configs

    def regroup(groups):
        return [
            replace(config, case=f"9 {config.case}", relative_to_reference=None)
            for config in reversed(compare_configs(groups))
        ]

    monkeypatch.setattr(study, "compare_configs", regroup)
    members = read_bundle("0.7.0", "sweep", tmp_path)
    checked = check_bundle(repack(members, tmp_path / "b.tar.gz"))
    assert checked.differences == ()
    assert checked.changed_verdicts[0].startswith("winner of grid, simulated (2 ranks")
    assert any("against_reference" in change for change in checked.changed_verdicts)


def test_the_verdicts_of_this_release_must_match_in_any_installation(tmp_path):
    members = read_bundle("0.8.0", "corrected", tmp_path)
    edit_table(members, "told", "faster")
    for name, entry in [
        ("MANIFEST.json", {"version": __version__}),
        ("report/summary.json", {"schema": JSON_SCHEMA_VERSION}),
    ]:
        members[name] = json.dumps(json.loads(members[name]) | entry).encode()
    differences = check_bundle(repack(members, tmp_path / "b.tar.gz")).differences
    assert any("told: stored faster" in difference for difference in differences)

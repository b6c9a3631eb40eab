"""Comparison of a bundle's report with its traces, for current and earlier bundles."""

import json
import re
import subprocess
from dataclasses import replace
from pathlib import Path

import pytest

from dsgd_bench.report.export import records
from dsgd_bench.report.tables import results as tables
from dsgd_bench.report.tables import table as tables_table
from dsgd_bench.tools.bundles import bundle, bundle_unpacking, table_parser
from dsgd_bench.trace import safe_read
from tests.support.paths import DATA
from tests.support.runs.bundle_files import read_members, repack

RELEASED = DATA / "published" / "fbbef06-bundle.tar.gz"

PAGES = ("report/report.md", "report/report.html")


@pytest.fixture(params=["this version", "fbbef06"])
def members(request, fresh):
    return read_members(RELEASED if request.param == "fbbef06" else fresh)


def differences(members, tmp_path):
    return bundle.check_bundle(repack(members, tmp_path / "edited.tar.gz")).differences


def test_unchanged_bundle_passes(members, tmp_path):
    checked = bundle.check_bundle(repack(members, tmp_path / "same.tar.gz"))
    assert checked.differences == ()
    assert checked.values > 300
    assert not checked.report.status().invalid


def test_released_plugin_bundle_passes_without_running_the_plugin(tmp_path):
    path = RELEASED.with_name("fbbef06-plugin-bundle.tar.gz")
    checked = bundle.check_bundle(path)
    assert checked.differences == ()
    assert any("model_slowdown" in change for change in checked.changed_verdicts)
    members = read_members(path)
    table = members["report/summary.csv"]
    members["report/summary.csv"] = table.replace(b",allreduce,", b",other,")
    assert "stored other, recomputed allreduce" in differences(members, tmp_path)[0]


def test_released_bundle_passes_with_added_and_reworded_columns(monkeypatch):
    point, results = records._metric_fields, tables.results_table

    def reworded(lines):
        table = results(lines)
        columns = [
            replace(column, name="time per epoch") if column.name == "epoch" else column
            for column in table.columns
        ]
        cells = [
            (*(cell.replace("reference", "baseline") for cell in row), "1.5")
            for row in table.cells
        ]
        added = tables_table.ReportColumn("throughput", "1/s", str)
        return replace(table, columns=(*columns, added), cells=tuple(cells))

    monkeypatch.setattr(tables, "results_table", reworded)
    monkeypatch.setattr(tables, "notes", lambda *_: ["A new note with 3 numbers."])
    monkeypatch.setattr(
        records,
        "_metric_fields",
        lambda *each: point(*each) | {records.FieldHeading("new"): 1},
    )
    checked = bundle.check_bundle(RELEASED)
    assert checked.differences == ()
    assert "the text of the pages, which another version wrote" in checked.skipped


@pytest.mark.parametrize(
    "edit",
    [
        lambda rows: ["winner", *["mine"] * (len(rows) - 1)],
        lambda rows: [row.partition(",")[0] for row in rows],
        lambda rows: [rows[0], *(row[:20] for row in rows[1:])],
        lambda rows: [rows[0], *(row + ",1" for row in rows[1:])],
        lambda rows: [rows[0].replace("time_per_epoch", "speed"), *rows[1:]],
        lambda rows: [rows[0], *reversed(rows[1:])],
        lambda rows: rows[:-1],
        lambda rows: [rows[0], "x" * 200_000, rows[2]],
        lambda _: [],
    ],
)
@pytest.mark.slow
def test_detects_edited_csv_table(members, tmp_path, edit):
    rows = members["report/summary.csv"].decode().splitlines()
    members["report/summary.csv"] = "\n".join(edit(rows)).encode()
    assert differences(members, tmp_path)


@pytest.mark.parametrize("content", [None, b"100 x faster", b"\xff\x00", b"[" * 10**5])
@pytest.mark.parametrize("name", ["report/summary.csv", "report/summary.json", *PAGES])
@pytest.mark.slow
def test_detects_replaced_or_missing_report_file(members, tmp_path, name, content):
    del members[name]
    if content is not None:
        members[name] = content
    assert Path(name).name in differences(members, tmp_path)[0]


@pytest.mark.parametrize("name", PAGES)
@pytest.mark.slow
def test_detects_changed_number_or_swapped_label_in_a_page(members, tmp_path, name):
    table = table_parser.markdown_tables(members[PAGES[0]].decode())[0]
    (epoch,) = [each.cells[0] for each in table if each.header == "epoch [s]"]
    page = members[name]
    members[name] = page.replace(epoch.encode(), b"0.00001")
    assert f"stored 0.00001, recomputed {epoch}" in differences(members, tmp_path)[0]
    members[name] = re.sub(rb"(\| |>)allreduce( \||</a>)", rb"\1asgd\2", page)
    assert "stored asgd, recomputed allreduce" in differences(members, tmp_path)[0]


def test_detects_changed_number_in_json(members, tmp_path):
    summary = json.loads(members["report/summary.json"])
    summary["studies"][0]["points"][0]["time_per_epoch_s"]["value"] /= 2
    members["report/summary.json"] = json.dumps(summary).encode()
    (difference,) = differences(members, tmp_path)
    assert "time_per_epoch_s.value" in difference


@pytest.mark.parametrize("name", [*PAGES, "README.md"])
@pytest.mark.slow
def test_detects_changed_text_if_the_same_code_wrote_the_bundle(fresh, tmp_path, name):
    members = read_members(fresh)
    members[name] = members[name].replace(b"sgd-bench", b"are certain", 1)
    (difference,) = differences(members, tmp_path)
    assert "are certain" in difference


def test_command_exits_with_3_on_a_difference(fresh, tmp_path, command):
    members = read_members(fresh) | {PAGES[0]: b"100 x faster"}
    assert command("verify", repack(members, tmp_path / "x.tar.gz")) == (3, "")


def test_readme_is_markdown_with_a_quoted_command(fresh, tmp_path):
    bundle_unpacking.unpack(fresh, tmp_path)
    readme = (tmp_path / "README.md").read_text()
    (table,) = table_parser.markdown_tables(readme)
    assert table[0].cells == ("allreduce", "asgd")
    assert "## my study's \\$HOME &amp; &lt;b>" in readme
    folder = re.search(r"(?m)^    dsgd-bench \w+ (.*) --results again$", readme)[1]
    script = f"ls {folder}/*/trace.h5"
    listed = subprocess.check_output(["sh", "-ec", script], cwd=tmp_path, timeout=60)
    assert len(listed.splitlines()) == 2


def test_damaged_trace_with_a_valid_seal_never_reaches_hdf5(
    fresh, tmp_path, monkeypatch
):
    members, forged = read_members(fresh), tmp_path / "forged.h5"
    name = next(name for name in members if name.endswith("trace.h5"))
    forged.write_bytes(members[name][:3000])
    safe_read.seal(forged)
    members[name] = forged.read_bytes()
    opened, open_file = [], safe_read.h5py.File

    def recording(path, *args, **kwargs):
        opened.append(str(path))
        return open_file(path, *args, **kwargs)

    monkeypatch.setattr(safe_read.h5py, "File", recording)
    checked = bundle.check_bundle(repack(members, tmp_path / "x.tar.gz"))
    assert checked.report.status().invalid
    assert opened
    assert name not in opened

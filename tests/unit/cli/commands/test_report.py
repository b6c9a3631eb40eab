"""The ``report`` command with untrusted text and unusual matplotlib setups."""

import csv
import json
import os
import re
import signal
from dataclasses import replace

import pytest

from dsgd_bench.cli import dispatch, exit_codes
from dsgd_bench.io import files
from dsgd_bench.report import read_report, write_report
from tests.support.runs import synthetic
from tests.support.untrusted_text import (
    UNTRUSTED_TEXT,
    hidden_characters,
    run_report_in_shell,
    write_ring_graph,
)


@pytest.fixture
def untrusted_study(tmp_path, monkeypatch):
    """Return a study in which every untrusted text contains hostile characters."""
    monkeypatch.setitem(synthetic.PROVENANCE, "cpus\n" + UNTRUSTED_TEXT, UNTRUSTED_TEXT)
    monkeypatch.setitem(synthetic.PROVENANCE, "known_bugs", [UNTRUSTED_TEXT])
    monkeypatch.setitem(synthetic.PROVENANCE, "mpi_library", UNTRUSTED_TEXT)
    name = UNTRUSTED_TEXT.replace("/", "_").replace("\udcff", "")[:80]
    settings = {
        "graph": write_ring_graph(tmp_path / UNTRUSTED_TEXT.replace("\udcff", ""))
    }
    for repeat in range(2):
        trial = synthetic.make_trial("dpsgd", settings=settings, repeat=repeat)
        folder = synthetic.save(synthetic.make_trace(trial), tmp_path / name)
    (folder / "READY").unlink()
    (folder / "ERROR").write_text(UNTRUSTED_TEXT, encoding="utf-8", errors="replace")
    return tmp_path / name


def test_untrusted_text_cannot_forge_lines_or_control_the_terminal(
    untrusted_study, capsys
):
    assert dispatch.main(["report", str(untrusted_study), "--mllog"]) == 0
    printed = capsys.readouterr()
    assert not hidden_characters(printed.out + printed.err)
    lines = printed.out.splitlines()
    results = [line for line in lines if line.startswith("DSGD_BENCH_RESULT")]
    assert [line.split()[1] for line in results] == ["FAIL"]
    assert not any(line.startswith("FOM loss[forged]") for line in lines)
    pattern = re.compile(r"^FOM (\S+) (\S+) (\S+)$")
    assert all(pattern.match(line) for line in lines if line.startswith("FOM"))


def test_untrusted_text_is_not_markup_in_report_files(untrusted_study):
    result = write_report(untrusted_study)
    texts = {path.name: path for path in result.files if path.suffix != ".png"}
    for name in ("report.md", "report.html"):
        # the first file ends with a command in a code block, where markup is literal
        text = texts[name].read_text().partition("\n    dsgd-bench report")[0]
        assert "<script>alert" not in text
        assert name == "report.html" or "](http" not in text
        assert not hidden_characters(text)
    json.loads(texts["summary.json"].read_text())
    assert texts["summary.json"].read_text().isascii()
    rows = list(csv.DictReader(texts["summary.csv"].read_text().splitlines()))
    assert len(rows) == 1
    assert not hidden_characters(texts["summary.csv"].read_text())


@pytest.mark.slow
def test_dollar_signs_in_labels_are_not_mathtext(tmp_path):
    for repeat in range(2):
        settings = {"graph": write_ring_graph(tmp_path / r"$\frac$ and $x")}
        trial = synthetic.make_trial(
            "dpsgd", settings=settings, repeat=repeat, factor=4.0
        )
        synthetic.save(synthetic.make_trace(trial), tmp_path / "$cost$")
    result = write_report(tmp_path / "$cost$")
    assert result.remarks == ()
    assert any(path.suffix == ".png" for path in result.files)


FIGURE_COUNT = 7

MATPLOTLIB_SETTINGS = {
    "LaTeX": b"text.usetex: True\n",
    "a missing font": b"font.family: No Such Font\n",
    "no encoding": b"\xff\xfe\x00\n",
    "nonsense": b"backend: nonsense\nfigure.dpi: many\nno.such.key: 1\n",
    "a huge figure": b"figure.dpi: 100000\nsavefig.dpi: 100000\n",
}


@pytest.mark.slow
@pytest.mark.parametrize("setting", MATPLOTLIB_SETTINGS)
def test_ignores_the_users_matplotlibrc(toy_study, tmp_path, setting):
    (tmp_path / "matplotlibrc").write_bytes(MATPLOTLIB_SETTINGS[setting])
    process = run_report_in_shell("{}", toy_study, tmp_path / "o")
    assert process.returncode == 0, process.stderr
    assert b"Traceback" not in process.stderr
    lines = process.stdout.decode().splitlines()
    assert lines[0].startswith("FOM ")
    assert lines[-1].startswith("DSGD_BENCH_RESULT")
    drawn = list((tmp_path / "o" / "figures").glob("*.png"))
    assert drawn or "The report has no figures" in process.stdout.decode()
    if setting != "no encoding":  # the library cannot even be loaded in that case
        assert len(drawn) == FIGURE_COUNT


@pytest.mark.exhaustive
@pytest.mark.parametrize("backend", ["module://no_notebook.here", "nonsense", "TkAgg"])
def test_ignores_the_users_matplotlib_backend(toy_study, tmp_path, backend):
    process = run_report_in_shell("{}", toy_study, tmp_path / "o", MPLBACKEND=backend)
    assert (process.returncode, process.stderr) == (0, b"")
    assert len(list((tmp_path / "o" / "figures").glob("*.png"))) == FIGURE_COUNT


@pytest.mark.exhaustive
def test_works_with_an_unwritable_matplotlib_cache(toy_study, tmp_path):
    (tmp_path / "file").write_text("")
    where = str(tmp_path / "file" / "cache")
    process = run_report_in_shell("{}", toy_study, tmp_path / "o", MPLCONFIGDIR=where)
    assert (process.returncode, process.stderr) == (0, b"")
    assert len(list((tmp_path / "o" / "figures").glob("*.png"))) == FIGURE_COUNT


@pytest.mark.slow
def test_failed_figure_is_reported_and_the_rest_is_written(
    toy_study, tmp_path, monkeypatch
):
    from dsgd_bench.report.figures import registry

    def fails(_):
        raise ValueError("no ink\n\x1b[31m left")

    kinds = [
        replace(x, draw=fails) if x.name == "time" else x for x in registry.CASE_FIGURES
    ]
    monkeypatch.setattr(registry, "CASE_FIGURES", kinds)
    result = read_report(toy_study).write(tmp_path / "o")
    (remark,) = result.remarks
    assert remark.startswith("toy-time.png was not drawn: ValueError: no ink")
    assert result.complete
    assert (
        len([path for path in result.files if path.suffix == ".png"])
        == FIGURE_COUNT - 1
    )
    assert r"\x1b[31m left" in result.terminal()
    assert not [
        name for name in (tmp_path / "o" / "figures").iterdir() if "part" in name.name
    ]


@pytest.mark.usefixtures("few_figures")
def test_sigterm_during_a_write_leaves_no_temporary_file(
    toy_study, tmp_path, monkeypatch
):
    def terminate(*_):
        signal.raise_signal(signal.SIGTERM)

    def too_late(*_):
        pytest.fail("SIGTERM would have killed the process")

    monkeypatch.setattr(files.shutil, "copymode", terminate)
    handlers = {
        signal.SIGTERM: signal.signal(signal.SIGTERM, too_late),
        signal.SIGINT: signal.getsignal(signal.SIGINT),
    }
    try:
        code = dispatch.main(["report", str(toy_study), "--out", str(tmp_path / "o")])
    finally:
        for number, handler in handlers.items():
            signal.signal(number, handler)
    assert code == exit_codes.INTERRUPTED
    assert not list(tmp_path.rglob(f"{files.SCRATCH_PREFIX}*"))


@pytest.mark.usefixtures("few_figures")
def test_removes_only_the_temporary_files_of_a_killed_report(toy_study, tmp_path):
    out, name = tmp_path / "o", files.SCRATCH_PREFIX + "0123456789abcdef"
    (out / "figures").mkdir(parents=True)
    stale = [out / name, out / "figures" / name]
    users, in_use = out / f"{files.SCRATCH_PREFIX}notes", out / name.replace("0", "1")
    for path in *stale, users:
        path.touch()
        os.utime(path, (0, 0))
    in_use.touch()
    write_report(toy_study, out=out)
    assert set(out.rglob(f"{files.SCRATCH_PREFIX}*")) == {users, in_use}


@pytest.mark.slow
def test_says_where_the_requested_figures_are(toy_study, tmp_path, capsys):
    options = f"--out={tmp_path}", "--figure-format=pdf"
    assert dispatch.main(["report", str(toy_study), *options]) == 0
    assert f"figures: {tmp_path}/figures/*.pdf\n" in capsys.readouterr().out

"""A project of several modules in its results, and in what its user hands on."""

import hashlib
import json
import platform
import shutil
import tarfile
from contextlib import chdir
from pathlib import Path

import pytest

import dsgd_bench as db
from dsgd_bench import report
from dsgd_bench.cli import dispatch
from dsgd_bench.plugins import loader
from tests.integration.compat.released_data import unpack

HOST, FOLDER = "zeta-login7", "my quiet project"
PROJECT = {
    "bowl.py": """\
from zetalib import auth


class Bowl:
    samples, dimension, zeta_note = 256, 4, auth.KEY

    def gradient(self, x, indices, out):
        out[:] = x - len(auth.KEY) / 10
        return float(out @ out) / 2
""",
    "zetalib/__init__.py": "",
    "zetalib/auth.py": 'KEY = "zeta-made-up-key"\n',
}
STUDY = """\
study = { ranks = 2, budget = { steps = 10 } }
problem = { kind = "bowl.py:Bowl" }
algorithm = { kind = ["allreduce", "adpsgd"] }
compute = { mode = "emulated", seconds = 0.001 }
"""


def run(*arguments):
    return dispatch.main(list(map(str, arguments)))


def read_bundle(path):
    with tarfile.open(path) as bundle:
        return b"".join(x.name.encode() + bundle.extractfile(x).read() for x in bundle)


def find(content, *texts):
    return [text for text in texts if text.encode() in content]


@pytest.fixture(autouse=True)
def _new_process(monkeypatch, tmp_path):
    """Draw no figures, and forget the code that other commands have loaded."""
    monkeypatch.setattr(report.report, "find_spec", lambda _: None)
    monkeypatch.setattr(loader, "_trusted_sources", {})
    monkeypatch.setattr(loader, "_projects", {})
    monkeypatch.chdir(tmp_path)


@pytest.fixture(scope="module")
def results(tmp_path_factory):
    """The study's folder, which has been moved, and whose project is gone."""
    home = tmp_path_factory.mktemp("zeta-home")
    project = home / FOLDER
    for name, text in (PROJECT | {"toy.toml": STUDY}).items():
        (project / name).parent.mkdir(exist_ok=True)
        (project / name).write_text(text)
    with pytest.MonkeyPatch.context() as patch, chdir(project):
        patch.setattr(report.report, "find_spec", lambda _: None)
        patch.setattr(platform, "node", lambda: HOST)
        arguments = project / "toy.toml", "-j1", "--results", project / "results"
        assert run("simulate", *arguments) == 0
    (project / "results/toy").rename(home / "toy")
    shutil.rmtree(project)
    return home / "toy"


def test_a_folder_stores_each_text_once(results):
    files = [path for path in results.rglob("*") if path.is_file()]
    holders = [path for path in files if b"zeta-made-up-key" in path.read_bytes()]
    digest = hashlib.sha256(PROJECT["zetalib/auth.py"].encode()).hexdigest()
    assert holders == [results / "sources" / digest]


def test_a_trace_repeats_its_trial_only_inside_its_folder(results, capsys):
    trace = min(results.glob("*/trace.h5"))
    assert run("simulate", shutil.copy(trace, "."), "--results=again") == 2
    assert "needs the source code of" in capsys.readouterr().err
    assert run("simulate", trace, "--results=again") == 0
    again = db.open_trace(Path("again/toy", trace.parent.name, "trace.h5"))
    assert again["loss_of_mean"][-1] == db.open_trace(trace)["loss_of_mean"][-1]


def test_an_edited_store_is_rejected(results):
    copy = shutil.copytree(results, Path("toy"))
    max(copy.glob("sources/*"), key=lambda path: path.stat().st_size).write_text("")
    with pytest.raises(db.ConfigError, match="missing or has changed"):
        db.read_study(min(copy.glob("*/trace.h5")))


def test_the_report_has_no_folder_and_no_source(results):
    names = "report.html", "report.md", "summary.json", "summary.csv"
    content = b"".join((results / name).read_bytes() for name in names)
    assert find(content, "zeta-home", FOLDER, "made-up-key", "zeta_note") == []
    summary = json.loads((results / "summary.json").read_text())
    assert summary["command"] == "dsgd-bench report toy"


def test_a_bundle_and_an_archive_have_only_hashes(results):
    assert run("bundle", results) == run("verify", "toy.tar.gz") == 0
    assert run("archive", results) == run("compare", "archive.db", results) == 0
    digest = hashlib.sha256(PROJECT["zetalib/auth.py"].encode()).hexdigest()
    for content in read_bundle("toy.tar.gz"), Path("archive.db").read_bytes():
        assert find(content, "zeta", FOLDER, digest, "host1") == [digest, "host1"]


def test_the_options_add_the_source_or_the_names(results):
    texts = "zeta-made-up-key", HOST, FOLDER
    for option, expected in ("source", texts[:1]), ("names", texts[1:]):
        bundle, archive = Path(f"{option}.tar.gz"), Path(f"{option}.db")
        assert run("bundle", results, f"--include-{option}", "--out", bundle) == 0
        assert run("archive", results, f"--include-{option}", "--to", archive) == 0
        for content in read_bundle(bundle), archive.read_bytes():
            assert find(content, *texts) == list(expected)
    assert run("verify", "source.tar.gz") == 0
    shutil.unpack_archive("source.tar.gz", filter="data")
    assert run("simulate", min(Path("source").rglob("trace.h5"))) == 0


def test_traces_with_embedded_sources_are_published_alike(tmp_path):
    folder = unpack("trace-17", tmp_path / "old") / "results/project"
    private = "VALUE = 2", "class Bowl", "node1", "/srv/"
    assert run("bundle", folder) == run("verify", "project.tar.gz") == 0
    assert run("archive", folder) == 0
    assert find(read_bundle("project.tar.gz"), *private) == []
    assert find(Path("archive.db").read_bytes(), *private) == []
    assert run("bundle", folder, "--include-source") == 0
    assert read_bundle("project.tar.gz").count(b"class Bowl") == 1

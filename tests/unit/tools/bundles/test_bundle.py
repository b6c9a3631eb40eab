"""Result bundles: they are complete on another machine, and rejected if modified."""

import gzip
import hashlib
import io
import tarfile

import pytest

from dsgd_bench.errors import ConfigError, TraceError
from dsgd_bench.tools.bundles import bundle
from tests.support.runs import synthetic

pytestmark = pytest.mark.usefixtures("few_figures_in_module", "any_trace_is_valid")


@pytest.fixture(scope="module")
def results(tmp_path_factory):
    """Return the results of two studies with the same name."""
    home = tmp_path_factory.mktemp("results")
    for place, factor in (("first", 1.0), ("second", 10.0)):
        for kind in ("allreduce", "adpsgd"):
            trial = synthetic.make_trial(kind, factor=factor)
            synthetic.save(
                synthetic.make_trace(trial, moments=30), home / place / "papers"
            )
    return home


@pytest.fixture(scope="module")
def bundle_path(results, tmp_path_factory):
    out = tmp_path_factory.mktemp("bundle") / "papers.tar.gz"
    bundle.create_bundle([results], out)
    return out


def contents(path):
    with tarfile.open(path) as archive:
        return {m.name: archive.extractfile(m).read() for m in archive}


def pack(files, path):
    with tarfile.open(path, "w:gz") as archive:
        for name, content in files.items():
            member = tarfile.TarInfo(name)
            member.size = len(content)
            archive.addfile(member, io.BytesIO(content))
    return path


@pytest.mark.slow
def test_bundle_reproduces_its_tables(bundle_path):
    result = bundle.check_bundle(bundle_path)
    assert result.differences == ()
    assert result.files == len(contents(bundle_path)) - 1
    names = [study.name for study in result.report.studies]
    assert names == ["papers in first", "papers in second"]


@pytest.mark.slow
@pytest.mark.usefixtures("no_figures")
def test_only_a_bundle_whose_traces_remain_is_replaced(results, tmp_path):
    out = tmp_path / "papers.tar.gz"
    out.touch()
    for folder in results / "first", results / "first", results:
        assert bundle.create_bundle([folder], out).kept is None
    assert list(tmp_path.iterdir()) == [out]
    for number, place in enumerate(("second", "first"), start=1):
        earlier = out.read_bytes()
        kept = bundle.create_bundle([results / place], out).kept
        assert (kept.name, kept.read_bytes()) == (f"papers.{number}.tar.gz", earlier)


@pytest.mark.parametrize("is_tar", [False, True])
def test_another_file_is_not_overwritten(results, tmp_path, is_tar):
    out = tmp_path / "mine"
    out.write_text("[study]")
    if is_tar:
        pack({"mine/study.toml": b"[study]"}, out)
    before = out.read_bytes()
    with pytest.raises(ConfigError, match="is not a bundle"):
        bundle.create_bundle([results], out)
    assert out.read_bytes() == before


def test_readme_describes_the_contents_and_how_to_rerun(bundle_path):
    about = contents(bundle_path)["papers/README.md"].decode()
    assert " results/second/papers --results again" in about
    assert "host.cpu: a CPU" in about
    assert "| adpsgd |" in about


@pytest.mark.parametrize("change", ["another", "missing", "more"])
def test_modified_member_is_named(bundle_path, tmp_path, change):
    files = contents(bundle_path)
    name = next(each for each in files if each.endswith("trace.h5"))
    if change == "another":
        files[name] = files[name][:-1] + b"x"
    elif change == "missing":
        del files[name]
    else:
        name = "papers/results/more.txt"
        files[name] = b"more"
    with pytest.raises(TraceError, match=name.partition("/")[2]):
        bundle.check_bundle(pack(files, tmp_path / "papers.tar.gz"))


def test_table_that_contradicts_the_traces_is_named(bundle_path, tmp_path):
    files = contents(bundle_path)
    table, sums = "papers/report/summary.csv", "papers/SHA256SUMS"
    before = hashlib.sha256(files[table]).hexdigest()
    files[table] = files[table].replace(b"allreduce", b"allreduced", 1)
    after = hashlib.sha256(files[table]).hexdigest()
    files[sums] = files[sums].replace(before.encode(), after.encode())
    (result,) = bundle.check_bundle(pack(files, tmp_path / "papers.tar.gz")).differences
    assert (
        result == "configuration 1, algorithm: stored allreduced, recomputed allreduce"
    )


@pytest.mark.parametrize("kind", ["empty", "text", "packed text"])
def test_rejects_other_files(tmp_path, kind):
    text = b"" if kind == "empty" else b"no archive" * 200
    path = tmp_path / "papers.tar.gz"
    path.write_bytes(gzip.compress(text) if kind == "packed text" else text)
    with pytest.raises(TraceError, match="not a complete bundle"):
        bundle.check_bundle(path)


def test_rejects_truncated_bundle(bundle_path, tmp_path):
    path = tmp_path / "half.tar.gz"
    path.write_bytes(bundle_path.read_bytes()[: bundle_path.stat().st_size // 2])
    with pytest.raises(TraceError, match="not a complete bundle"):
        bundle.check_bundle(path)


@pytest.mark.parametrize("name", ["papers/../../out", "/out", "out"])
def test_rejects_paths_outside_the_folder(tmp_path, name):
    path = pack({name: b"x"}, tmp_path / "papers.tar.gz")
    with pytest.raises(TraceError, match="not a regular file in the bundle"):
        bundle.check_bundle(path)
    assert [*tmp_path.iterdir()] == [path]


def test_bundle_and_verify_commands_work_together(
    results, tmp_path, command, monkeypatch, capsys
):
    monkeypatch.chdir(tmp_path)
    assert command("bundle", results / "first") == (0, "")
    assert command("verify", "first.tar.gz") == (0, "")
    status, errors = command("verify", "none.tar.gz")
    assert status == 2
    assert "none.tar.gz" in errors

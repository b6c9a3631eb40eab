"""The results in the manual against their data files, studies and update rules."""

import ast
import re
import shutil
import tomllib
from types import SimpleNamespace

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.analysis.claims.catalog import read_catalog
from tests.support.manual import import_script
from tests.support.paths import ROOT

script = import_script("result_pages")


def stale_parts():
    """Return the parts whose sources have changed in a way that is not on record."""
    expected = {
        name: record | record.pop("due", {})
        for name, record in script.recorded_sources().items()
    }
    for record in expected.values():
        record.pop("commit", None)
    return [name for name in script.PARTS if expected.get(name) != script.sources(name)]


def test_no_study_input_or_rule_has_changed_since_its_measurement():
    stale = stale_parts()
    assert not stale, f'run make results PARTS="{" ".join(stale)}"'


def test_every_measured_part_records_its_commit():
    for name, record in script.recorded_sources().items():
        if record.keys() != {"due"}:
            assert re.fullmatch("[0-9a-f]{8}", record["commit"]), name


def test_a_new_rule_makes_only_the_parts_of_its_algorithm_stale(monkeypatch):
    before = {name: script.sources(name) for name in script.PARTS}
    changed = {**ALGORITHMS, "asgd": SimpleNamespace(rule=99)}
    monkeypatch.setattr(script, "ALGORITHMS", changed)
    assert script.sources("sample-factors") != before["sample-factors"]
    assert script.sources("accuracy") == before["accuracy"]


def test_a_changed_value_makes_a_part_stale_and_a_comment_does_not(
    monkeypatch, tmp_path
):
    before = script.sources("stragglers")
    study = tmp_path / "configs" / "straggler-kinds.toml"
    study.parent.mkdir()
    shutil.copy(ROOT / "configs/experiments" / study.name, study)
    monkeypatch.setattr(script, "ROOT", tmp_path)
    study.write_text(f"# a comment\n{study.read_text()}")
    assert script.sources("stragglers") == before
    study.write_text(study.read_text().replace("ranks = 4", "ranks = 8"))
    assert script.sources("stragglers") != before


def test_a_changed_sample_factor_makes_the_parts_that_read_it_stale(
    monkeypatch, tmp_path
):
    before = {name: script.sources(name) for name in script.PARTS}
    shutil.copytree(ROOT / "configs", tmp_path / "configs")
    for file in {x for part in script.PARTS.values() for x in part.get("inputs", ())}:
        (tmp_path / file).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / file, tmp_path / file)
    monkeypatch.setattr(script, "ROOT", tmp_path)
    table = tmp_path / "dsgd_bench/tools/sample_factors/data/reference.csv"
    table.write_text(table.read_text().replace("sgp,8,1.", "sgp,8,2."))
    changed = {name for name in before if script.sources(name) != before[name]}
    assert changed == {"recommend"}


def test_the_papers_page_has_every_claim_and_narrow_intervals_of_exponents():
    for key, paper in read_catalog().papers.items():
        titles = [row["claim"] for row in script.papers.claims_of(key)]
        assert titles == [claim.title for claim in paper.claims]
    rows = script.papers.claims_of("dasgd")
    exponents = [row for row in rows if row["claim"].startswith("exponent")]
    assert max(float(x["here_high"]) - float(x["here_low"]) for x in exponents) <= 0.1


def test_tables_and_quoted_output_match_their_data_files():
    for path, text in script.current_pages().items():
        assert path.read_text() == text, f"{path}: run make results PARTS=pages"


def test_a_section_is_marked_only_while_its_part_is_due(monkeypatch):
    records = {"loop": {"commit": "0123abcd", "due": {}}, "links": {"commit": "4567"}}
    monkeypatch.setattr(script, "recorded_sources", lambda: records)
    current = "## Links\n\n`make results PARTS=links`\n\n"
    page = f'{current}## Loops\n\n`make results PARTS="links loop"`\n'
    marked = script.mark_due_parts(page)
    assert marked.startswith(f"{current}## Loops\n\n<!-- due -->")
    assert re.findall(r"`(\w+)` are from .*commit (\w+)", marked) == [
        ("loop", "0123abcd")
    ]
    assert script.mark_due_parts(marked) == marked
    del records["loop"]["due"]
    assert script.mark_due_parts(marked) == page


def test_a_part_stays_in_the_folder_from_which_it_removes_its_hosts():
    parts = {name: part["commands"] for name, part in script.PARTS.items()}
    with_hosts = {name: text for name, text in parts.items() if "trap 'jobs/" in text}
    assert with_hosts
    assert not [x for x, text in with_hosts.items() if re.search("^cd ", text, re.M)]


def test_reduced_sizes_change_every_file_and_keep_it_valid():
    for path, text in import_script("quick_results").reduced_files().items():
        assert text != (ROOT / path).read_text()
        parse = tomllib.loads if path.suffix == ".toml" else ast.parse
        assert parse(text)


def test_data_files_name_no_path_of_a_machine():
    folders = "gpu", "peers", "reference"
    paths = (path for name in folders for path in (ROOT / "results" / name).glob("*.*"))
    absolute = re.compile(rb"(?<![\w.])/(home|root|tmp|work)/")
    assert not [path for path in paths if absolute.search(path.read_bytes())]

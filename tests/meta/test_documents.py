"""Consistency of the documentation with the code, and validity of its links."""

import ast
import re
import runpy

import pytest

from dsgd_bench import graphs
from dsgd_bench.algorithms import ALGORITHMS, kit
from dsgd_bench.algorithms.facts import STALENESS
from dsgd_bench.compat import renamed_settings
from dsgd_bench.config import study_keys
from dsgd_bench.report.tables.numbers import DASH
from dsgd_bench.report.tables.results import TIME_CATEGORIES
from dsgd_bench.testing.contracts import CONTRACTS
from dsgd_bench.trace.variables import RENAMED_VARIABLES, SCHEMA
from tests.support.paths import ROOT

ARITHMETIC = ("dsgd_bench.arrays", "dsgd_bench.arrays.updates")
DOCUMENTS = sorted(
    path
    for folder in (".", "configs", "contrib", "docs/*", "jobs", "results")
    for path in ROOT.glob(f"{folder}/*.md")
)
GENERATOR = runpy.run_path(str(ROOT / "docs/site/generate.py"))


@pytest.mark.parametrize("page", GENERATOR["PAGES"])
def test_generated_reference_is_up_to_date(page):
    committed = (ROOT / "docs/reference" / page).read_text(encoding="utf-8")
    assert committed == GENERATOR["render"](page), "run make reference"


def test_generator_rejects_key_without_description():
    keys = {"known": (int, 1), "unknown": (int, 2)}
    with pytest.raises(GENERATOR["MissingDescriptionError"], match="unknown of mine"):
        list(GENERATOR["key_rows"](keys, {"known": "A key."}, "mine"))


def test_study_keys_page_has_every_key():
    text = (ROOT / "docs/reference/study-keys.md").read_text()
    keys = set(study_keys.all_keys()) - {"repeat"}  # set by the sweep, not by users
    names = [
        key if key.startswith("budget.") else key.split(".", 1)[-1] for key in keys
    ]
    assert not [name for name in names if f"| `{name}` |" not in text]


def test_upgrading_page_lists_every_former_name():
    text = (ROOT / "docs/getting-started/upgrading.md").read_text()
    tables = [
        renamed_settings.ALGORITHM_NAMES,
        renamed_settings.CODEC_NAMES,
        renamed_settings.FLAGS,
        *renamed_settings.STUDY_KEYS.values(),
    ]
    names = {name for table in tables for pair in table.items() for name in pair}
    assert not [name for name in names if f"`{name}`" not in text]


def test_trace_format_page_names_current_schema():
    text = (ROOT / "docs/reference/trace-format.md").read_text()
    assert text.startswith(f"# The trace format, schema {SCHEMA}\n")


def test_trace_format_page_lists_former_variable_names():
    text = (ROOT / "docs/reference/trace-format.md").read_text()
    listed = ", ".join(f"`{name}`" for name in RENAMED_VARIABLES)
    named = ", ".join(f"`{name}`" for name in RENAMED_VARIABLES.values())
    assert f"| 3 | {listed} are the old names of {named}; " in text


def test_graphs_page_matches_traffic_and_spectral_gaps():
    text = (ROOT / "docs/reference/graphs.md").read_text()
    row = re.compile(r"^\| `([a-z-]+)[^`]*` \|.*\| (.+), (.+) \| (.+), (.+) \|$", re.M)
    listed = {name: numbers for name, *numbers in row.findall(text)}
    expected = {}
    for name in graphs.EXAMPLES:
        made = [graphs.make(name, size) for size in (8, 16)]
        numbers = [f"{graph.messages_per_step():.3g}" for graph in made]
        numbers += [f"{graph.spectral_gap():.3f}" for graph in made]
        expected[name.partition(":")[0]] = numbers
    assert listed == expected
    assert all(f"| `{graphs.usage(name)}` |" in text for name in graphs.GRAPHS)


def graph_of(entry):
    """Return the graph that the algorithms page lists for an algorithm."""
    if "servers" in entry.settings:
        return "servers"
    if "graph" not in entry.settings:
        return DASH
    return "undirected" if "undirected" in entry.traits else "any"


def test_algorithms_page_lists_papers_and_graphs():
    text = (ROOT / "docs/reference/algorithms.md").read_text()
    row = re.compile(r"^\| `([a-z0-9-]+)` \| .+ \| (.+) \| (.+) \| (\S+) \|$", re.M)
    listed = {name: rest for name, *rest in row.findall(text)}
    assert list(listed) == list(ALGORITHMS), "all, in the order of the table"
    for name, (paper, waits_for, graph) in listed.items():
        entry = ALGORITHMS[name]
        number = re.search(r"\d{4}\.\d{4,5}", entry.paper)
        assert (number[0] if entry.paper.startswith("arXiv") else "this suite") in paper
        assert graph == graph_of(entry), name
        free = entry.waits_for in {"none", "servers"}
        assert (waits_for in {"no worker", "servers only"}) == free, name


def test_glossary_has_time_categories_and_staleness_families():
    text = (ROOT / "docs/reference/glossary.md").read_text()
    assert not [name for name in TIME_CATEGORIES if f"`{name}`" not in text]
    assert not [name for name in STALENESS if f"| family `{name}` |" not in text]


def test_learning_rate_table_has_every_algorithm():
    text = (ROOT / "docs/explanation/measuring.md").read_text()
    section = text.partition("## The learning rate")[2].partition("\n## ")[0]
    named = {
        name
        for row in re.findall(r"^\| (`.+?) \|", section, re.M)
        for name in re.findall(r"`([a-z0-9-]+)`", row)
    }
    forms = {"adpsgd-overlapped", "adpsgd-waitfree", "adpsgd-delta"}  # "and its forms"
    assert named | forms == set(ALGORITHMS)
    divided = re.findall(r"^\| (`.+?) \| .+ \| \*\*lr/n\*\* \|", section, re.M)
    assert set(re.findall(r"`([a-z0-9-]+)`", " ".join(divided))) == {
        name for name, entry in ALGORITHMS.items() if "per-gradient-lr" in entry.traits
    }


def test_lower_bound_table_has_every_algorithm_with_a_bound():
    page = (ROOT / "docs/explanation/measuring.md").read_text()
    table = page.partition("| algorithm | bound |")[2].partition("\n\n")[0]
    listed = set(re.findall(r"`([a-z0-9-]+)`", table))
    assert listed == {name for name, entry in ALGORITHMS.items() if entry.bound}


def test_trace_format_page_has_every_staleness_family():
    text = (ROOT / "docs/reference/trace-format.md").read_text()
    families = re.findall(r"^\| `(\w+)` \| [^|]{9,} \|.+\| .+ \|$", text, re.M)
    assert set(families) == set(STALENESS)


def test_testing_page_names_existing_contracts():
    text = (ROOT / "docs/developers/testing.md").read_text()
    table = text.partition("| contract | property |")[2].partition("\n\n")[0]
    listed = set(re.findall(r"`([\w-]+)`", table))
    assert listed
    assert listed <= CONTRACTS.keys()


def test_documents_name_only_existing_source_and_test_paths():
    missing = [
        (document.name, path)
        for document in DOCUMENTS
        for path in re.findall(
            r"`((?:dsgd_bench|tests)/[\w/.]*)`", document.read_text()
        )
        if "NAME" not in path and not (ROOT / path).exists()
    ]
    assert not missing


def test_architecture_page_lists_every_package_and_only_existing_files():
    text = (ROOT / "docs/developers/architecture.md").read_text()
    package = ROOT / "dsgd_bench"
    packages = {
        path.name for path in package.iterdir() if (path / "__init__.py").exists()
    }
    named = re.findall(r"^\| `(\w+)/` \| \w", text, re.M)
    assert sorted(named) == sorted(packages)
    files = re.findall(r"`(\w+/[\w/]+\.(?:py|cu))`", text)
    files = [name for name in files if not name.startswith("tests/")]
    assert not [name for name in files if not (package / name).exists()]


def test_architecture_page_lists_every_exchange():
    text = (ROOT / "docs/developers/architecture.md").read_text()
    files = {path.name for path in (ROOT / "dsgd_bench/exchanges").glob("[a-z]*.py")}
    assert set(re.findall(r"^\| `exchanges/(\w+\.py)` \|", text, re.M)) == files


def test_kit_exports_all_imports_of_the_example_algorithms():
    text = (ROOT / "docs/developers/adding-an-algorithm.md").read_text()
    rows = re.findall(r"^ +\| .+ \| (`.+`) \| (.+) \|$", text, re.M)
    needed = set(re.findall(r"`(\w+)`", " ".join(exchanges for _, exchanges in rows)))
    for name in re.findall(r"\w+\.py", " ".join(files for files, _ in rows)):
        source = ast.parse((ROOT / "dsgd_bench/algorithms" / name).read_text())
        for node in ast.walk(source):
            if isinstance(node, ast.ImportFrom) and node.module not in ARITHMETIC:
                internal = (node.module or "").startswith("dsgd_bench")
                needed |= {alias.name for alias in node.names if internal}
    assert len(needed) > 20
    assert not [name for name in needed if not hasattr(kit, name)]


@pytest.mark.parametrize(
    "path", DOCUMENTS, ids=lambda path: path.relative_to(ROOT).as_posix()
)
def test_relative_links_resolve(path):
    links = re.findall(r"\]\((?!https?:)([^)#\s]+)", path.read_text())
    assert not [link for link in links if not (path.parent / link).exists()]


def test_documented_make_targets_exist():
    targets = set(re.findall(r"^([\w-]+):", (ROOT / "Makefile").read_text(), re.M))
    named = {
        name
        for path in DOCUMENTS
        for name in re.findall(r"\bmake ([a-z-]+)\b", path.read_text())
        if re.search(rf"(^ {{4,}}|`)make {name}\b", path.read_text(), re.MULTILINE)
    }
    assert named <= targets

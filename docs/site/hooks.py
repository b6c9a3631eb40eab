"""MkDocs hooks that collect the documents and generate the algorithm and API pages.

The site mirrors the folders of the repository, so relative links work both on the site
and in a checkout. The pages generated here exist only on the site; `generate.py` writes
the reference pages that are committed.
"""

import inspect
import re
from collections.abc import Iterator
from pathlib import Path

import numpy as np
from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files
from mkdocs.structure.pages import Page
from nbconvert import MarkdownExporter

import dsgd_bench
from dsgd_bench import pytorch, testing
from dsgd_bench.algorithms import ALGORITHMS, bounds, kit
from dsgd_bench.algorithms.base import Algorithm
from dsgd_bench.algorithms.facts import (
    OPTIMIZERS,
    STALENESS,
    TRAITS,
    WAITS_FOR,
    BoundInputs,
)
from dsgd_bench.config import read_study
from dsgd_bench.host.links import HostLinks
from dsgd_bench.tools.tuning.ranges import declared_space
from dsgd_bench.tools.tuning.search import LR

ROOT = Path(__file__).resolve().parents[2]

SITE_FILE_PATTERNS = (
    "*.md",
    "LICENSE",
    "CITATION.cff",
    "configs/**/*",
    "contrib/**/*",
    "docs/**/*.md",
    "docs/**/*.png",
    "docs/site/style.css",
    "examples/README.md",
    "examples/**/*.py",
    "jobs/**/*",
    "results/README.md",
    "results/programs/README.md",
    "results/gpu/*",
    "results/parts.toml",
    "results/peers/*",
    "results/programs/peers/*.py",
    "results/reference/*",
    "tests/integration/compat/README.md",
)
"""Repository files on the site: the documents and the files that they link to."""

NOTEBOOK = "docs/how-to/notebook.ipynb"
ALGORITHM_INDEX = "docs/reference/algorithms.md"
ALGORITHM_PAGE = "docs/reference/algorithms/{}.md"
API_PAGES = {
    "docs/reference/api/dsgd_bench.md": (
        "dsgd_bench",
        dsgd_bench.__all__,
        "The Python API. [Python](../../how-to/analysis.md) has examples.",
    ),
    "docs/reference/api/kit.md": (
        "dsgd_bench.algorithms.kit",
        kit.__all__,
        "The API for algorithms. [Plug-ins](../../how-to/plugins.md) has examples.",
    ),
    "docs/reference/api/pytorch.md": (
        "dsgd_bench.pytorch",
        pytorch.__all__,
        "The PyTorch interface. [Training loops](../../how-to/training-loop.md) and "
        "[workloads](../../how-to/own-problem.md) have examples.",
    ),
    "docs/reference/api/testing.md": (
        "dsgd_bench.testing",
        testing.__all__,
        "The contract tests of `dsgd-bench check`, for use in your own tests.",
    ),
}
"""Page -> module, its public names, and the introduction."""

BOUNDS_LINK = "../../explanation/measuring.md#lower-bounds-on-the-step-time"
OPTIMIZERS_LINK = "../../how-to/algorithms-and-slowdowns.md#optimizers"
TUNING_LINK = "../../how-to/algorithms-and-slowdowns.md#tuning"

RANKS = 8
"""Number of ranks for which the algorithm pages state the traffic."""


def on_config(config: MkDocsConfig) -> MkDocsConfig:
    """Insert the algorithm pages into the navigation, after their index."""
    for section in config.nav:
        for pages in section.values():
            if ALGORITHM_INDEX in pages:
                entries = [{name: ALGORITHM_PAGE.format(name)} for name in ALGORITHMS]
                position = pages.index(ALGORITHM_INDEX) + 1
                pages.insert(position, {"Each algorithm": entries})
    return config


def on_files(files: Files, config: MkDocsConfig) -> Files:
    """Return the theme's files, the repository's files and the generated pages."""
    theme = [file for file in files if file.src_dir != config.docs_dir]
    paths = {path for pattern in SITE_FILE_PATTERNS for path in ROOT.glob(pattern)}
    repository = [
        File(
            path.relative_to(ROOT).as_posix(),
            str(ROOT),
            config.site_dir,
            config.use_directory_urls,
        )
        for path in sorted(paths)
        if path.is_file() and "__pycache__" not in path.parts
    ]
    generated = [
        File.generated(config, name, content=text) for name, text in _generate_files()
    ]
    return Files([*theme, *repository, *generated])


def on_page_markdown(markdown: str, page: Page, **_: object) -> str:
    """Add links to the generated pages."""
    if page.file.src_uri != ALGORITHM_INDEX:
        return markdown.replace("notebook.ipynb)", "notebook.md)")
    return re.sub(r"^\| `([a-z0-9-]+)` \|", _link_row, markdown, flags=re.MULTILINE)


def _link_row(row: re.Match[str]) -> str:
    name = row[1]
    return f"| [`{name}`](algorithms/{name}.md) |" if name in ALGORITHMS else row[0]


def _generate_files() -> Iterator[tuple[str, str | bytes]]:
    for name, entry in ALGORITHMS.items():
        yield ALGORITHM_PAGE.format(name), algorithm_page(entry)
    for path, (module, names, introduction) in API_PAGES.items():
        yield path, api_page(module, names, introduction)
    text, resources = MarkdownExporter().from_filename(ROOT / NOTEBOOK)
    yield NOTEBOOK.replace(".ipynb", ".md"), text
    for name, image in resources["outputs"].items():
        yield Path(NOTEBOOK).with_name(name).as_posix(), image


def api_page(module: str, names: list[str], introduction: str) -> str:
    """Return the page of a module: functions first, then classes, then exceptions."""
    order = {name: (name.endswith("Error"), name[0].isupper()) for name in names}
    entries = (f"::: {module}.{name}" for name in sorted(names, key=order.__getitem__))
    return "\n\n".join([f"# `{module}`", introduction, *entries])


def algorithm_page(entry: Algorithm) -> str:
    """Return the page of an algorithm: update rule, properties, settings and code."""
    module = inspect.getmodule(entry.steps)
    title, *text, last_paragraph = inspect.getdoc(module).split("\n\n")
    name, _, summary = title.partition(": ")
    properties = _parse_properties(last_paragraph) | _declared_properties(entry)
    rows = [f"| {key} | {_add_links(value)} |" for key, value in properties.items()]
    return "\n\n".join(
        [
            f"# {name}",
            f"**`{entry.name}`**: {summary or title}",
            *(part if part.startswith("    ") else _add_links(part) for part in text),
            "\n".join(["| property | with default settings |", "|---|---|", *rows]),
            f"Symbols of the [lower bound]({BOUNDS_LINK}): {bounds.FORMULA_LEGEND}."
            if entry.bound
            else "",
            "## Settings and code",
            f"::: {module.__name__}.{entry.steps.__name__}",
        ]
    )


def _parse_properties(paragraph: str) -> dict[str, str]:
    """Parse the table of traffic, memory and fixed point that ends a docstring."""
    rows = re.findall(r"^(\S.{12})(.+(?:\n {13}.+)*)", paragraph, re.MULTILINE)
    return {key.strip(): " ".join(value.split()) for key, value in rows}


def _declared_properties(entry: Algorithm) -> dict[str, str]:
    """Return the facts that an algorithm declares, for its default settings."""
    setup = entry.setup({}, RANKS)
    fewest, most = entry.models(setup)
    links = HostLinks(tuple(map(str, range(RANKS))), 1e9, {})
    inputs = BoundInputs(setup, np.full(setup.workers, 5e-3), 1e6, "float32", links)
    bound = entry.bound and entry.bound(inputs)
    formula = bound.formula.replace("n/k", "n/servers") if bound else ""
    return {
        "Waits for": WAITS_FOR[entry.waits_for],
        "Models sent": f"{fewest:.3g} per gradient, with {RANKS} ranks"
        if fewest == most
        else "depends on the run",
        "Lower bound on the step time": f"`{formula}`" if bound else "unknown",
        "Staleness": STALENESS[entry.staleness],
        f"[Optimizers]({OPTIMIZERS_LINK})": OPTIMIZERS[entry.optimizers],
        "Traits": "; ".join(TRAITS[trait] for trait in sorted(entry.traits)),
        f"[Search space]({TUNING_LINK})": _search_space(entry),
    }


def _search_space(entry: Algorithm) -> str:
    """Return the initial ranges of the settings that are tuned by default."""
    tables = {
        "study": {"ranks": RANKS, "budget": {"steps": 1}},
        "problem": {"kind": "quadratic"},
        "algorithm": {"kind": entry.name},
        "optimizer": {"lr": 1.0},
    }
    ranges, _ = declared_space(read_study(tables).trials[0])
    return "; ".join(
        f"`{key}` from {range_.low:g} to {range_.high:g}"
        + " times the study's value" * (key == LR)
        for key, range_ in ranges.items()
    )


def _add_links(text: str) -> str:
    """Link the arXiv numbers and algorithm names in a docstring."""
    text = re.sub(r"arXiv:(\d+\.\d+)", r"[arXiv:\1](https://arxiv.org/abs/\1)", text)
    return re.sub(
        r"`([a-z0-9-]+)`",
        lambda word: f"[{word[0]}]({word[1]}.md)" if word[1] in ALGORITHMS else word[0],
        text,
    )

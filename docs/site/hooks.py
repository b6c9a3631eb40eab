"""What MkDocs asks for when it makes the site: the documents, and pages made of code.

The site has the folders of the repository, so a link between two documents leads to the
same place here and on a forge. The pages of algorithms and of the Python interface are
made from docstrings, facts and signatures; no file has them.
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
from dsgd_bench import testing
from dsgd_bench.algorithms import ALGORITHMS, bounds, kit
from dsgd_bench.algorithms.base import Algorithm
from dsgd_bench.algorithms.facts import STALENESS, TRAITS, WAITS_FOR, BoundInputs
from dsgd_bench.host.links import HostLinks

ROOT = Path(__file__).resolve().parents[2]

SHOWN = (
    "*.md",
    "LICENSE",
    "CITATION.cff",
    "configs/**/*",
    "contrib/**/*",
    "docs/*",
    "docs/site/style.css",
    "jobs/**/*",
    "results/README.md",
    "results/gpu/*",
    "results/peers/*",
    "results/reference/*",
    "tests/algorithms/test_speedup.py",
)
"""What of the repository the site has: documents, and what they link to."""

NOTEBOOK = "docs/how-to/notebook.ipynb"
ALGORITHM = "docs/algorithms/{}.md"
INTERFACES = {
    "docs/api/dsgd_bench.md": (
        "dsgd_bench",
        dsgd_bench.__all__,
        "All that `import dsgd_bench as db` offers; [From Python](../python.md) shows "
        "how it is used.",
    ),
    "docs/api/kit.md": (
        "dsgd_bench.algorithms.kit",
        [name for name in kit.__all__ if name in vars(kit)],  # without old names
        "All that the file of an algorithm needs; [Your own](../your-own.md) shows how "
        "it is used.",
    ),
    "docs/api/testing.md": (
        "dsgd_bench.testing",
        testing.__all__,
        "What `dsgd-bench check` tries, for tests of your own.",
    ),
}
"""Page -> module, its public names, and what to say first."""

BOUNDS = "measuring.md#lower-bounds-on-the-step-time"

RANKS = 8
"""For numbers that depend on it."""


def on_config(config: MkDocsConfig) -> MkDocsConfig:
    """Put a page for every algorithm behind the page that lists them."""
    for section in config.nav:
        for pages in section.values():
            if "docs/reference/algorithms.md" in pages:
                at = pages.index("docs/reference/algorithms.md") + 1
                each = [{name: ALGORITHM.format(name)} for name in ALGORITHMS]
                pages.insert(at, {"Each algorithm": each})
    return config


def on_files(files: Files, config: MkDocsConfig) -> Files:
    """Return the files of the theme, those of the repository, and those made here."""
    of_theme = [file for file in files if file.src_dir != config.docs_dir]
    paths = {path for pattern in SHOWN for path in ROOT.glob(pattern) if path.is_file()}
    ours = [
        File(
            path.relative_to(ROOT).as_posix(),
            str(ROOT),
            config.site_dir,
            config.use_directory_urls,
        )
        for path in sorted(paths)
        if path.suffix != ".ipynb" and "__pycache__" not in path.parts
    ]
    made = [File.generated(config, name, content=text) for name, text in _made()]
    return Files([*of_theme, *ours, *made])


def on_page_markdown(markdown: str, page: Page, **_: object) -> str:
    """Let links lead to the pages that are made here."""
    if page.file.src_uri != "docs/reference/algorithms.md":
        return markdown.replace("(notebook.ipynb)", "(notebook.md)")
    return re.sub(r"^\| `([a-z-]+)` \|", _linked, markdown, flags=re.MULTILINE)


def _linked(row: re.Match[str]) -> str:
    name = row[1]
    return f"| [`{name}`](algorithms/{name}.md) |" if name in ALGORITHMS else row[0]


def _made() -> Iterator[tuple[str, str | bytes]]:
    for name, entry in ALGORITHMS.items():
        yield ALGORITHM.format(name), algorithm(entry)
    for path, (module, names, about) in INTERFACES.items():
        yield path, interface(module, names, about)
    text, resources = MarkdownExporter().from_filename(ROOT / NOTEBOOK)
    yield NOTEBOOK.replace(".ipynb", ".md"), text
    for name, picture in resources["outputs"].items():
        yield f"docs/{name}", picture


def interface(module: str, names: list[str], about: str) -> str:
    """Return the page of a module: every public name, with its docstring."""
    last = {name: (name.endswith("Error"), name[0].isupper()) for name in names}
    each = (f"::: {module}.{name}" for name in sorted(names, key=last.__getitem__))
    return "\n\n".join([f"# `{module}`", about, *each])


def algorithm(entry: Algorithm) -> str:
    """Return the page of an algorithm: its rule, its facts, its settings, its code."""
    module = inspect.getmodule(entry.steps)
    title, *text, said = inspect.getdoc(module).split("\n\n")
    name, _, rest = title.partition(": ")
    facts = _said(said) | _facts(entry)
    rows = [f"| {key} | {_marked(value)} |" for key, value in facts.items()]
    return "\n\n".join(
        [
            f"# {name}",
            f"**`{entry.name}`**: {rest or title}",
            *(part if part.startswith("    ") else _marked(part) for part in text),
            "\n".join(["| fact | by default |", "|---|---|", *rows]),
            f"[The least time](../{BOUNDS}) has {bounds.FORMULA_LEGEND}."
            if entry.bound
            else "",
            "## Settings and code",
            f"::: {module.__name__}.{entry.steps.__name__}",
        ]
    )


def _said(block: str) -> dict[str, str]:
    """Return what the end of the docstring says of traffic, memory and fixed point."""
    found = re.findall(r"^(\S.{12})(.+(?:\n {13}.+)*)", block, re.MULTILINE)
    return {key.strip(): " ".join(value.split()) for key, value in found}


def _facts(entry: Algorithm) -> dict[str, str]:
    """Return what the algorithm says of itself, for its default settings."""
    setup = entry.setup({}, RANKS)
    least, most = entry.models(setup)
    links = HostLinks(tuple(map(str, range(RANKS))), 1e9, {})
    case = BoundInputs(setup, np.full(setup.workers, 5e-3), 1e6, "float32", links)
    bound = entry.bound and entry.bound(case)
    return {
        "Waits for": WAITS_FOR[entry.waits_for],
        "Models sent": f"{least:.3g} per gradient, with {RANKS} ranks"
        if least == most
        else "a result of the run",
        "Least time per step": f"`{bound.formula}`" if bound else "not known",
        "Staleness": STALENESS[entry.staleness],
        "Promises": "; ".join(TRAITS[each] for each in sorted(entry.traits)),
    }


def _marked(text: str) -> str:
    """Return text of a docstring with links to papers and to other algorithms."""
    text = re.sub(r"arXiv:(\d+\.\d+)", r"[arXiv:\1](https://arxiv.org/abs/\1)", text)
    return re.sub(
        r"`([a-z-]+)`",
        lambda word: f"[{word[0]}]({word[1]}.md)" if word[1] in ALGORITHMS else word[0],
        text,
    )

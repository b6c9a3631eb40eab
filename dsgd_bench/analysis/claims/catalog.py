"""The records of ``papers.toml``: papers, their claims and figures, and the studies."""

from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import Any, Literal

import msgspec
from msgspec import Struct

from dsgd_bench.analysis.claims.observations import Labels, with_changes

Quantity = Literal[
    "speedup",
    "slowdown",
    "accuracy",
    "mean staleness exponent",
    "max staleness exponent",
    "target exponent",
    "noise term",
]


class Claim(Struct, frozen=True, forbid_unknown_fields=True):
    """One statement of a paper, and the configurations that test it.

    Attributes
    ----------
    title, quantity : str
        The measured quantity: in words, and as a key of `verdicts.RULES`.
    published : float
        The paper's value; that of the baseline if the paper only compares in words.
        In the file, a table of values by number of workers makes one claim of each.
    place, wording : str
        The place in the paper, and its statement if that is in words. `published` is
        then a bound, which a better result also meets, and not a measurement.
    of : Labels
        Selects the configuration of the paper's algorithm.
    against, strongest : Labels
        Changes to `of` that select the paper's baseline and our strongest one.
    strongest_name : str
        Describes `strongest`, if its algorithm alone does not.
    also : list of Labels
        Replace `of` in the reports of other studies that time the same experiment.
    fitted : str
        The inputs that were fitted to the paper's results.
    chosen : str
        The part of the set-up that we chose after seeing results.
    shows_averagings : bool
        Whether the averagings per gradient are reported with the value.
    unjudged : str
        Why the row gets no verdict: its configuration is not the paper's, or the
        paper's value could not be checked.
    """

    title: str
    quantity: Quantity
    published: float
    place: str
    of: Labels
    against: Labels = {}
    strongest: Labels = {}
    also: list[Labels] = []
    wording: str = ""
    fitted: str = ""
    strongest_name: str = ""
    unjudged: str = ""
    chosen: str = ""
    shows_averagings: bool = False

    @property
    def strongest_baseline(self) -> str:
        """The name of our strongest baseline; empty if the claim has none."""
        return self.strongest_name or str(self.strongest.get("algorithm", ""))

    @property
    def is_about_time(self) -> bool:
        """Whether times per epoch decide the claim, however short the training."""
        return self.quantity in ("speedup", "slowdown")

    @property
    def statement(self) -> str:
        """The paper's value as text."""
        if self.wording or self.quantity != "accuracy":
            return self.wording or f"{self.published:g}"
        change = "loss" if self.published < 0 else "gain"
        return f"a {change} of {abs(self.published):.2f} points"


class Panel(Struct, frozen=True, forbid_unknown_fields=True):
    """One plot of a paper's figure.

    Attributes
    ----------
    lines : dict of str to Labels
        Changes to `of`, by the name of the line. The paper's algorithm comes first.
    published, published_range, bound_exponent
        The paper's points by line, its range of `x`, or the exponent of `x` in its
        upper bound on `y`.
    published_label : str
        Their entry in the legend, which says so if they could not be checked.
    """

    title: str
    x: Literal[
        "straggler",
        "workers",
        "ranks",
        "steps",
        "time",
        "speedup",
        "mean staleness",
        "max staleness",
        "target",
    ]
    y: Literal["slowdown", "epoch", "gain", "loss", "gradients"]
    of: Labels
    lines: dict[str, Labels]
    published: dict[str, list[tuple[float, float]]] = {}
    published_range: tuple[float, float] | None = None
    bound_exponent: float | None = None
    published_label: str = "paper's values"


class Paper(Struct, frozen=True, forbid_unknown_fields=True):
    """A paper with its claims, and the panels of its figure.

    `headline` is the paper's main claim, which the figure states.
    `recipe_claims` are tested on the user's runs of the full-size recipes.
    `out_of_reach` names the claims that no simulation here can test, and the reason.
    """

    name: str
    source: str
    claims: list[Claim]
    panels: list[Panel]
    recipe_claims: list[Claim] = []
    out_of_reach: str = ""
    headline: str = ""

    def selections(self, *, timed: bool) -> Iterator[Labels]:
        """Yield the labels of the configurations whose times, or training, are read."""
        for claim in self.claims:
            if claim.is_about_time == timed:
                for changes in ({}, claim.against, claim.strongest):
                    yield with_changes(claim.of, changes)
        for panel in self.panels:
            if (panel.y in ("slowdown", "epoch")) == timed:
                yield from (with_changes(panel.of, x) for x in panel.lines.values())


class StudyUse(Struct, frozen=True, forbid_unknown_fields=True):
    """The way in which a shipped study is run.

    Attributes
    ----------
    changes, quick : dict
        Overrides of study keys: always, and with ``--quick``.
    quick_settings : dict
        Overrides of settings with ``--quick``, by algorithm.
    added, exclude : list of dict
        Further ``[[algorithm]]`` and ``[[exclude]]`` tables.
    timed_epochs : float
        A shorter budget for the configurations of which only the times are read.
    """

    changes: dict[str, Any] = {}
    quick: dict[str, Any] = {}
    quick_settings: dict[str, dict[str, Any]] = {}
    added: list[dict[str, Any]] = []
    exclude: list[dict[str, Any]] = []
    timed_epochs: float = 0.0


class Catalog(Struct, frozen=True, forbid_unknown_fields=True):
    """The papers, their studies, and the sizes of each recipe's two data sets."""

    studies: dict[str, StudyUse]
    recipes: dict[str, int]
    validation_sets: dict[str, int]
    papers: dict[str, Paper]


@cache
def read_catalog() -> Catalog:
    """Return the content of ``papers.toml``."""
    tables = msgspec.toml.decode(Path(__file__).with_name("papers.toml").read_bytes())
    for paper in tables["papers"].values():
        for key in paper.keys() & {"claims", "recipe_claims"}:
            paper[key] = [claim for table in paper[key] for claim in _expand(table)]
    return msgspec.convert(tables, Catalog)


def _expand(claim: dict[str, Any]) -> Iterator[dict[str, Any]]:
    if not isinstance(claim["published"], dict):
        yield claim
        return
    for workers, value in claim["published"].items():
        yield claim | {
            "title": claim["title"].format(workers=workers),
            "published": value,
            "of": claim["of"] | {"workers": int(workers)},
        }

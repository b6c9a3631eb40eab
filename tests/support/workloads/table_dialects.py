"""Random tables, written in the dialects of spreadsheets and data frame libraries."""

import csv
import gzip
import io
import random
from dataclasses import dataclass

WORDS = [
    ["north", "south", "west"],
    ["yes", "no"],
    ["mail;web", "web;shop", "shop;mail"],
    ["Smith, J", "Doe, A", "rosé"],
    ["big house", "flat", '5" disk'],
    ["a|b", "c|d"],
]
LOCALES = [  # decimal mark, thousands separator
    *[(".", "")] * 4,
    *[(",", "")] * 2,
    (".", ","),
    (",", "."),
    (",", "\xa0"),
    (".", "\u2019"),
    (".", "indian"),
]
TITLES = [
    [],
    [],
    [],
    [["Customers"]],
    [["Sales, north"], []],
    [["Report"], ["May", "x"]],
]


@dataclass
class Example:
    content: bytes
    names: list[str]
    columns: list[list]
    keys: dict
    """The value of each study key that describes the dialect."""


def write_number(value, digits, decimal, thousands, strip):
    whole, _, fraction = f"{abs(value):.{digits}f}".partition(".")
    fraction = fraction.rstrip("0") if strip else fraction
    groups, size = [], 3
    while thousands and len(whole) > size:
        whole, groups = whole[:-size], [whole[-size:], *groups]
        size = 2 if thousands == "indian" else 3
    whole = thousands.replace("indian", ",").join([whole, *groups])
    return "-" * (value < 0) + whole + decimal * bool(fraction) + fraction


def random_column(rng, rows, locale, words):
    if words:
        values = [rng.choice(words) for _ in range(rows - 2)] + words[:2]
        return values, values
    digits = rng.choice([0, 0, 1, 2, 3, 3])
    low, high = rng.choice(
        [(0, 4), (1, 900), (500, 4000), (-9e4, 9e4), (-5e3, -1e3), (0, 3e7)]
    )
    values = [round(rng.uniform(low, high), digits) for _ in range(rows)]
    if locale == (",", "."):  # or a file with commas would look like one with points
        values[-1] = 500
    strip = rng.random() < 0.3
    return values, [write_number(v, digits, *locale, strip) for v in values]


def random_example(seed):
    rng = random.Random(seed)
    rows, width = rng.choice([12, 30, 130]), rng.randint(2, 5)
    locale, separator = rng.choice(LOCALES), rng.choice(",,;;\t\t| ")
    text_share = rng.choice([0, 0.3, 0.3, 1])
    words = [rng.random() < text_share and rng.choice(WORDS) for _ in range(width)]
    if separator == " ":  # "a|b a|b" has no right reading without a header
        words = [w and rng.choice([WORDS[0], *WORDS[3:5]]) for w in words]
    columns, cells = zip(
        *(random_column(rng, rows, locale, w) for w in words), strict=True
    )
    body = [list(row) for row in zip(*cells, strict=True)]
    names = rng.choice(
        [
            *[["age", "größe", "net price", "x1", "kind"]] * 4,
            ["Preis, netto", "a;b", "c", "d", "e"],
            ["0", "1", "2", "3", "4"],
            ["name", "2019", "2020", "2021", "2022"],
            *[[]] * 3,
        ]
    )[:width]
    table = [names, *body] if names else body
    if names and separator != " ":
        index = rng.choice([None, None, None, "", "Unnamed: 0", "__index_level_0__"])
        if index is not None:
            at = width if index.startswith("_") else 0
            labels = [index, *map(str, range(rows))]
            table = [[*r[:at], k, *r[at:]] for k, r in zip(labels, table, strict=True)]
    titles = rng.choice(TITLES) if names and separator != " " else []
    if width == 2 and names[:1] in (["0"], ["name"]):  # they pass for a sample
        titles = titles[:1]
    if rng.random() < 0.4 and separator != " ":  # a spreadsheet fills a rectangle
        size = len(table[0]) + rng.choice([0, 2])
        table, titles = (
            [r + [""] * (size - len(r)) for r in t] for t in (table, titles)
        )
    text = io.StringIO()
    csv.writer(
        text,
        delimiter=separator,
        quoting=rng.choice([csv.QUOTE_MINIMAL] * 3 + [csv.QUOTE_ALL]),
        lineterminator=rng.choice(["\n", "\r\n", "\r"]),
    ).writerows(titles + table)
    encoding = rng.choice(["utf-8", "utf-8-sig", "utf-16", "cp1252"])
    content = text.getvalue().encode(encoding)
    keys = {"separator": separator, "decimal": locale[0], "encoding": encoding}
    keys["header"] = len(titles) + 1 if titles else bool(names)
    return Example(
        gzip.compress(content) if rng.random() < 0.1 else content,
        names or [f"column{k + 1}" for k in range(width)],
        list(columns),
        keys,
    )

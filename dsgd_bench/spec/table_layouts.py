"""Columns and valid values of the tables of speeds, rates and cables."""

from dsgd_bench.io.user_table import InputColumn, InputLayout
from dsgd_bench.spec.ranges import FASTEST, SLOWEST

LATEST_SECONDS = 1e9
"""Latest time in a recording; Unix timestamps since 2001 are larger."""

LARGEST_FACTOR = 1e4
"""Largest slowdown factor."""

SECONDS = InputColumn(
    ("seconds",),
    maximum=LATEST_SECONDS,
    expected="seconds since the start of the run (from Unix timestamps, subtract the "
    "first one)",
)
RANK = InputColumn(("rank",), "integer", maximum=1e9, expected="a rank, counted from 0")
NODE = InputColumn(("node",), "integer", maximum=1e9, expected="a node, counted from 0")
FACTOR = InputColumn(
    ("factor",),
    minimum=1.0,
    maximum=LARGEST_FACTOR,
    expected=f"a slowdown factor from 1 to {LARGEST_FACTOR:g}",
)

_BIT_RATE = f"bit/s from {SLOWEST:g} to {FASTEST:g}"
RATE = InputColumn(
    ("bandwidth", "rate"), minimum=SLOWEST, maximum=FASTEST, expected=_BIT_RATE
)
CABLE_RATE = InputColumn(
    ("bandwidth", "rate"),
    minimum=SLOWEST,
    maximum=FASTEST,
    expected=_BIT_RATE,
    optional=True,
)

_END = "the number of a node or the name of a switch"
FROM = InputColumn(("from", "source"), "label", expected=_END)
TO = InputColumn(("to", "target"), "label", expected=_END)

SPEEDS = InputLayout((SECONDS, RANK, FACTOR), "60,3,4")
RATES = InputLayout((SECONDS, NODE, RATE), "60,3,1e9")
CABLES = InputLayout((FROM, TO, CABLE_RATE), "0-15,leaf0,10e9")

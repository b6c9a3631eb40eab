"""A copy of the sweep with large messages and one condition, which takes seconds."""

from tests.support.paths import ROOT

CONDITION = """
[[slowdown]]
kind = "constant"
ranks = [0]
factor = 2

[[exclude]]
when = { algorithm.kind = "independent" }
reason = "the control has no forms"
"""

CHANGES = {
    "ranks = [2, 4, 8]": "ranks = 2\nbudget = { samples = 240 }",
    "average_window": "target = { loss = 2.0 }\naverage_window",
    "seconds = 0.004": "seconds = 0.004\nparameters = 100_000",
    "probe = false": "probe = true",
}


def write_short_sweep(folder):
    """Write ``short.toml``, and return its path."""
    text = (ROOT / "configs/sweep.toml").read_text().partition("[large_messages]")[0]
    for old, new in CHANGES.items():
        assert text.count(old) == 1
        text = text.replace(old, new)
    path = folder / "short.toml"
    path.write_text(text + CONDITION)
    return path

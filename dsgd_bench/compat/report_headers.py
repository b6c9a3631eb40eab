"""Former table headers of reports, so that old bundles can be verified by column."""

_TIMES, _DASH = "\N{MULTIPLICATION SIGN}", "\N{EN DASH}"

_NAMES_AND_UNITS = {
    ("against allreduce", f"{_TIMES} to target"): ("vs. allreduce", "time to target"),
    ("against allreduce", f"{_TIMES} per epoch"): ("vs. allreduce", "time per epoch"),
    ("against allreduce", "points of accuracy"): ("vs. allreduce", "accuracy points"),
    ("epoch", f"{_TIMES} own"): ("slowdown", "measured"),
    ("model", _TIMES): ("slowdown", "predicted"),
    ("paper's", _TIMES): ("slowdown", "paper"),
    ("distance", "replicas"): ("consensus", "distance"),
    ("final loss", "of the mean model"): ("final loss", "average model"),
    ("accuracy", "of the mean model"): ("accuracy", "average model"),
    ("steps per rank", f"fewest{_DASH}most"): ("steps per rank", f"min{_DASH}max"),
    ("weights", f"least{_DASH}most"): ("push-sum weight", f"min{_DASH}max"),
}

RENAMED_HEADERS = {
    layout.format(*old): layout.format(*new)
    for old, new in _NAMES_AND_UNITS.items()
    for layout in ("{} [{}]", "{} {}")
}
"""The current header for each former one, as displayed in Markdown and in HTML."""

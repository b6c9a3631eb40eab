"""Drawn commands: each value is in a trial, is named as left out, or is invalid.

``python -m tests.unit.cli.test_drawn_requests 1000`` tries more of them.
"""

import random
import re
import sys
import tempfile
from collections import Counter
from contextlib import chdir
from pathlib import Path

import pytest

from dsgd_bench.config import shipped
from dsgd_bench.config.cells import requests
from dsgd_bench.errors import ConfigError
from tests.support.studies.command_requests import (
    resolve_command,
)

ALGORITHMS = [
    *("sgp", "adpsgd", "dasgd", "dpsgd", "powersgd", "sparta", "adpsgd-quantized"),
    *("odsgd-colocated", "localsgd", "independent", "allreduce-balanced"),
]

SLOWDOWNS = {
    "none": ("no slowdown", lambda t: t.slowdown.kind == "none" and not t.cell.table),
    "3x": ("3 times slower", lambda t: t.slowdown.factor == 3),
    "12x": ("12 times slower", lambda t: t.slowdown.factor == 12),
    "delays": ("random delays", lambda t: t.slowdown.kind == "heavy-tailed"),
    "delays:20%": ("mean 20 %", lambda t: t.slowdown.factor == 1.4),
    "large-messages": ("large messages", lambda t: t.compute.parameters),
    "200Mbit": ("200 Mbit/s", lambda t: has_rate(t, 2e8)),
    "5Gbit": ("5 Gbit/s", lambda t: has_rate(t, 5e9)),
    "40Gbit": ("40 Gbit/s", lambda t: has_rate(t, 4e10)),
    "skewed": ("skewed", lambda t: t.problem.shards.by == "dirichlet"),
}
"""The words for each slowdown in a note, and the test that a trial has it."""

OPTIONS = {
    "--profile=ethernet-100": lambda t: t.network.inter_node.bandwidth == 1e11,
    "--set=network.model=ports": lambda t: (
        t.network.model == "ports" and t.network.inter_node.bandwidth
    ),
    "--set=network.ranks_per_node=2": lambda t: (
        t.network.ranks_per_node == 2 and t.network.inter_node.bandwidth
    ),
    "--set=slowdown.links.seconds=0.001": lambda t: t.slowdown.links.seconds == 0.001,
    "--gradient-time=10ms,50ms": lambda t: t.compute.seconds == 0.05,
    "--parameters=1M": lambda t: t.compute.parameters == 10**6,
    "--set=study.seed=7": lambda t: t.seed == 7,
    "--probe-forms": lambda _: True,
}

COMPRESSING = {"powersgd", "sparta", "adpsgd-quantized"}
LINK_RATES = {"200Mbit", "5Gbit", "40Gbit"}

CONDITION = '[conditions.skewed]\nproblem.shards = { by = "dirichlet", alpha = 0.1 }\n'
CHEAP = "--set=optimizer.lr=0.1", "--set=forms.accumulation=[1]", "--dry-run"


def copy_sweep():
    """Return the sweep with `CONDITION` alone; a copy requests all its conditions."""
    text = shipped.study_file("sweep").read_text()
    return re.sub(r"(?m)^\[conditions\b.*\n(?:(?!\[).*\n)*", "", text) + CONDITION


def has_rate(trial, rate):
    return trial.slowdown.links.bandwidth == rate <= trial.network.inter_node.bandwidth


def list_valid_rejections(algorithms, slowdowns, sizes, options):
    """Return the errors for which a command gives a reason, as words that they have."""
    errors = []
    if "40Gbit" in slowdowns and "--profile=ethernet-100" not in options:
        errors.append("would be mislabeled")  # the default network has 10 Gbit/s
    if "--parameters=1M" in options and COMPRESSING.intersection(algorithms):
        errors.append("would falsify the compression")
    if "--parameters=1M" in options and "--gradient-time=10ms,50ms" not in options:
        errors.append("needs the time of your model")
    ranks_per_node = 2 if "--set=network.ranks_per_node=2" in options else 1
    has_latency = "--set=slowdown.links.seconds=0.001" in options
    if has_latency and ranks_per_node == 2 and 2 in sizes:
        errors.append("applies to inter-node links")
    needs_peers = set(slowdowns) <= LINK_RATES | {"large-messages", "skewed"}
    if needs_peers and max(sizes) <= ranks_per_node:
        errors.append("no trial fits them")
    return errors


def check_command(seed):
    """Check the command of a seed in the working directory, and return its outcome."""
    draw = random.Random(seed)
    algorithms = draw.sample(ALGORITHMS, draw.randint(1, 2))
    slowdowns = draw.sample(list(SLOWDOWNS), draw.randint(1, 3))
    sizes = draw.sample([1, 2, 3, 4], draw.randint(1, 2))
    options = draw.sample(list(OPTIONS), draw.randint(0, 2))
    study = "copy.toml" if "skewed" in slowdowns else "sweep"
    Path("copy.toml").write_text(copy_sweep())
    words = ["simulate", study, *CHEAP, *options, f"--set=study.ranks={sizes}"]
    words += ["--algorithms", ",".join(algorithms), "--slowdowns", ",".join(slowdowns)]
    try:
        read = resolve_command(*words).study
    except ConfigError as error:
        valid = list_valid_rejections(algorithms, slowdowns, sizes, options)
        causes = [cause for cause in valid if cause in str(error)]
        if not causes:
            raise
        return f"rejected: {causes[0]}"

    trials, note = read.trials, requests.describe(read.omissions)
    absent = " ".join(x.name for x in read.omissions if not x.condition)
    for kind in algorithms:
        has_run = any(
            kind in (t.algorithm.kind, t.cell.row.split(",")[0]) for t in trials
        )
        assert has_run != (kind in absent.split()), (kind, words, note)
    for name in slowdowns:
        text, is_in = SLOWDOWNS[name]
        assert any(map(is_in, trials)) or text in absent, (name, words, note)
    for size in sizes:
        has_run = any(trial.mpi_ranks == size for trial in trials)
        assert has_run != (f"{size} rank" in absent), (size, words, note)
    for option in options:
        assert any(map(OPTIONS[option], trials)), (option, words)
    return "left out" if note else "whole"


@pytest.mark.parametrize(
    ("seed", "outcome"),
    [
        (0, "rejected"),  # 40 Gbit/s on a slower network
        (5, "rejected"),  # slow links on one rank
        (27, "rejected"),  # PowerSGD on a padded model
        (6, "rejected"),  # a size without a gradient time
        (1, "left out"),  # the control under delays
        (4, "left out"),  # slow links on one of two sizes
        *((seed, "whole") for seed in (2, 8, 10, 11)),
    ],
)
def test_each_requested_value_is_accounted_for(seed, outcome, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert check_command(seed).startswith(outcome)


if __name__ == "__main__":
    outcomes = Counter()
    with tempfile.TemporaryDirectory() as folder, chdir(folder):
        for number in range(int(sys.argv[1])):
            try:
                outcomes[check_command(number)] += 1
            except (AssertionError, ConfigError) as failure:
                outcomes["failed"] += 1
                print("failed:", number, failure)
    for outcome, count in outcomes.most_common():
        print(count, outcome)
    sys.exit(bool(outcomes["failed"]))

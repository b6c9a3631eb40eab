"""Software-emulated slow links compared with traffic-shaped network links."""

import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest

from dsgd_bench.trace import reader
from tests.integration.hosts.virtual_hosts import TIMEOUT_SECONDS

STUDY = """
[study]
zip = [["ranks", "algorithm.kind"]]
ranks = [4, 4, 2]  # else chance decides whether random neighbors meet the slow one
budget = { steps = 8 }

[problem]
kind = "message"
dimension = 262144  # one MiB: 0.42 s at 20 Mbit/s

[algorithm]
kind = ["allreduce", "sgp", "adpsgd"]

[slowdown]
links = { LINKS }
"""

SLOW = "ranks = [1], bandwidth = 20e6"

FACTOR = 3.0
"""Allowed ratio between the step times on shaped and on software-emulated links.

Confusing bits with bytes gives a ratio of 8, and an unthrottled link more than 20. The
tolerance cannot be tighter: headers take 5 % of the shaped link, ranks share cores, and
TCP with traffic in both directions was measured up to 1.5 times slower than the link
rate, probably because acknowledgments queue behind data. ``configs/links.toml``
measures the ratios.
"""


def seconds_per_step(hosts, folder: Path, links: str) -> dict[str, float]:
    """Return the median time per step of the slow rank, by algorithm."""
    study = folder / "study.toml"
    study.write_text(STUDY.replace("LINKS", links))
    arguments = ["run", study, "--machine", hosts.machine_file(folder)]
    arguments += ["--results", folder / "results"]
    done = subprocess.run(
        [sys.executable, "-m", "dsgd_bench", *map(str, arguments)],
        capture_output=True,
        text=True,
        timeout=2 * TIMEOUT_SECONDS,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    results = map(reader.open_trace, folder.rglob("trace.h5"))
    return {
        each.trial.algorithm.kind: float(np.nanmedian(each["duration"][1]))
        for each in results
    }


@pytest.mark.timeout(500)
def test_software_emulated_link_matches_a_shaped_link(hosts, tmp_path):
    results = []
    for name, links, slow in (
        ("software", SLOW, ()),
        ("real", "", ("--slow", "host2=20mbit")),
    ):
        (tmp_path / name).mkdir()
        hosts.script("up", "-n", 4, "--bandwidth", "none", *slow)
        results.append(seconds_per_step(hosts, tmp_path / name, links))
    software, real = results
    assert len(software) == 3
    for kind, seconds in software.items():
        assert seconds / FACTOR < real[kind] < FACTOR * seconds, (kind, software, real)

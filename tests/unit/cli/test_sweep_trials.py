"""The trials that the sweep's options select are those of release 0.11.0.

A trial's id covers its settings, so these checksums change with any rate, budget, form
or slowdown. Change one only if the command is meant to run other trials.
"""

import zlib

import pytest

from dsgd_bench.cli import dispatch
from dsgd_bench.cli.benchmark_options import check_benchmark_options
from dsgd_bench.cli.study_input import read_named_study
from dsgd_bench.config.identity import trial_id

RELEASED = {
    "": (83, 0xCCC5B271),
    "--nodes=3,32 --slowdowns=none,1.5x,12x,delays": (43, 0x463355DB),
    "--nodes=5 --algorithms=DASGD,sgp --slowdowns=large-messages,1Gbit": (
        19,
        0x7CFF9079,
    ),
    "--nodes=16 --slowdowns=3x --parameters=25M --gradient-time=0.1": (35, 0x1549A53C),
    "--nodes=4,64 --slowdowns=2x,delays --critical-batch=800 --batch=16": (
        22,
        0x2030A9CD,
    ),
}
"""Options -> the number of trials, and the checksum of their sorted ids."""


@pytest.mark.parametrize("options", RELEASED)
def test_the_options_select_the_released_trials(options):
    words = ["simulate", "sweep", *options.split()]
    arguments = dispatch.parser("simulate").parse_args(words)
    check_benchmark_options(arguments)
    ids = sorted(map(trial_id, read_named_study(arguments).trials))
    assert (len(ids), zlib.crc32(" ".join(ids).encode())) == RELEASED[options]

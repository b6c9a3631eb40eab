"""Messages about trials that were already finished."""

import pytest

from dsgd_bench.cli import skipped_trials
from dsgd_bench.spec.machine import Machine

pytestmark = pytest.mark.usefixtures("any_trace_is_valid", "few_figures_in_module")


@pytest.mark.parametrize(
    ("then", "now", "said"),
    [
        (Machine(), Machine(), []),
        (
            Machine(),
            Machine(threads_per_rank=4),
            ["threads_per_rank 1, now 4"],
        ),
        (
            Machine(launcher=("srun", "{ranks}")),
            Machine(launcher=("mpirun", "{ranks}")),
            ['launcher ["srun", "{ranks}"], now ["mpirun", "{ranks}"]'],
        ),
        (
            Machine(env={"X\nFOM loss 0 1": "\x1b[2J"}),
            Machine(),
            ['env.X\\nFOM loss 0 1 "\\u001b[2J", now unset'],
        ),
    ],
)
def test_compares_machine_files_key_by_key(then, now, said):
    assert skipped_trials.diff_machines(then, now) == said

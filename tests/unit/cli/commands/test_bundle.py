"""The ``bundle`` command."""

from dsgd_bench.cli.commands.bundle import _format_members


def test_listing_groups_trial_files_and_figures():
    members = {
        "results/toy/a/trace.h5": 1000,
        "results/toy/b/trace.h5": 2000,
        "report/figures/loss.png": 500,
    }
    assert [line.split() for line in _format_members(members)] == [
        ["2", "3.0", "kB", "results/toy/*/trace.h5"],
        ["1", "0.5", "kB", "report/figures/*.png"],
    ]

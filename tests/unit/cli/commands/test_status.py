"""The ``status`` command."""

import re

from dsgd_bench import cli


def test_counts_the_finished_trials_of_a_results_folder(single_run, capsys):
    assert cli.main(["status", str(single_run)]) == 0
    assert re.search(r"(?m)^ +1 +finished\b", capsys.readouterr().out)

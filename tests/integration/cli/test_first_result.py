"""The screen that ends ``make smoke``."""

import pytest

from dsgd_bench.cli.study_outcome import END_OF_FOM_LINES


@pytest.mark.slow
def test_one_screen_vouches_for_the_installation_only_after_new_trials(dsgd_bench):
    first = dsgd_bench("smoke")
    assert first.returncode == 0, first.stdout
    figures, screen = first.stdout.split(END_OF_FOM_LINES)
    assert "FOM trials_finished 7 count" in figures
    lines = screen.strip().splitlines()
    assert len(lines) < 24
    assert lines[0].startswith("The installation works: ")
    *text, report, next_step, result = lines
    assert max(map(len, text)) <= 80
    assert (dsgd_bench.folder / report.split()[1]).exists()
    assert "dsgd-bench simulate standard" in next_step
    assert result.startswith("DSGD_BENCH_RESULT OK")

    second = dsgd_bench("smoke").stdout
    assert "from an earlier run" in second
    assert "The installation works" not in second

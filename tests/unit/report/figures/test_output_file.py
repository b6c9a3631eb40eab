"""Figure files for the --figure option."""

import pytest

from tests.support import synthetic


@pytest.mark.slow
def test_extension_selects_the_format(tmp_path, command):
    folder = tmp_path / "toy"
    synthetic.save(synthetic.make_trace(synthetic.make_trial()), folder)
    status, errors = command("report", folder, "--figure-format", "pdf")
    assert (status, errors) == (0, "")
    assert (folder / "figures" / "toy-time.pdf").stat().st_size > 1000

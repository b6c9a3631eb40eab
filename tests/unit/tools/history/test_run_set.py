"""Sets of valid runs from a results folder."""

import pytest

from dsgd_bench.tools.history.run_set import read_runs
from tests.support.runs import synthetic


@pytest.mark.usefixtures("any_trace_is_valid")
def test_every_trial_is_included_or_counted_as_excluded(tmp_path):
    folders = []
    for repeat in range(4):
        toy = synthetic.make_trace(synthetic.make_trial(repeat=repeat))
        toy.status = "crashed" if repeat == 0 else toy.status
        folders.append(synthetic.save(toy, tmp_path / "toy"))
    (folders[1] / "trace.h5").write_text("no trace")
    (folders[2] / "READY").unlink()
    result = read_runs(tmp_path)
    assert [run.trial.repeat for run in result.runs] == [3]
    assert (result.failed, result.invalid, result.unfinished) == (1, 1, 1)
    assert len(list(result.exclusion_messages())) == 3

"""Moving a finished trial aside loses nothing."""

import pytest

from dsgd_bench.errors import TraceError
from dsgd_bench.io.trial_folder import TrialFolder
from dsgd_bench.study import lock
from dsgd_bench.study.reuse.superseding import move_aside
from dsgd_bench.trace.trials import SUPERSEDED


def write_trial(path, content):
    path.mkdir(parents=True)
    folder = TrialFolder(path)
    folder.trace.write_text(content)
    return folder


def always(_folder):
    return True


def test_moving_aside_overwrites_nothing(tmp_path):
    for content in "first", "second":
        assert move_aside(write_trial(tmp_path / "id", content), always)
    assert (tmp_path / SUPERSEDED / "id/trace.h5").read_text() == "first"
    assert (tmp_path / SUPERSEDED / "2/id/trace.h5").read_text() == "second"
    assert not (tmp_path / "id").exists()


def test_a_linked_trial_stays_readable(tmp_path):
    write_trial(tmp_path / "elsewhere", "linked")
    link = tmp_path / "study/id"
    link.parent.mkdir()
    link.symlink_to("../elsewhere")
    assert move_aside(TrialFolder(link), always)
    assert (link.parent / SUPERSEDED / "id/trace.h5").read_text() == "linked"
    assert not link.is_symlink()


def test_a_locked_trial_is_not_moved(tmp_path):
    folder = write_trial(tmp_path / "id", "held")
    with lock.lock_folder(folder.path):
        assert not move_aside(folder, always)
    assert folder.trace.read_text() == "held"


def test_a_file_in_the_way_is_reported_and_nothing_moves(tmp_path):
    folder = write_trial(tmp_path / "id", "kept")
    (tmp_path / SUPERSEDED).touch()
    with pytest.raises(TraceError, match="cannot be moved"):
        move_aside(folder, always)
    assert folder.trace.read_text() == "kept"

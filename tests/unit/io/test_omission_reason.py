"""The stored reason of an omitted trial."""

import pickle

from dsgd_bench.io.omission_reason import OmissionReason
from dsgd_bench.io.trial_folder import TrialFolder


def test_the_data_do_not_depend_on_the_sentence(tmp_path):
    folder = TrialFolder(tmp_path)
    folder.omit(OmissionReason.create("traffic", "is too slow", 5.75))
    reason = pickle.loads(pickle.dumps(folder.omission))
    assert reason == "traffic: is too slow"
    assert (reason.cause, reason.round_seconds) == ("traffic", 5.75)


def test_the_sentence_of_an_earlier_release_gives_its_data(tmp_path):
    folder = TrialFolder(tmp_path)
    folder.omitted.write_text("traffic: needs 1.2e+03 s per round (limit 2 s)\n")
    assert (folder.omission.cause, folder.omission.round_seconds) == ("traffic", 1200)

"""Trial ids never change, because stored folders and records name trials by them."""

import pytest

from dsgd_bench.config.identity import trial_id
from dsgd_bench.io.trial_folder import TrialFolder
from dsgd_bench.trace.trials import read_trial
from tests.integration.compat.released_data import DATA, unpack

OTHER_IDS = {"bed294d", "c657450", "cf87a62"}
"""The fixtures whose folders are named by a hash that includes the default values."""


@pytest.mark.slow
@pytest.mark.ci
def test_every_stored_trial_has_the_id_of_its_folder(tmp_path):
    fixtures = {path.name.removesuffix(".tar.xz") for path in DATA.glob("*.tar.xz")}
    ids = {}
    for name in fixtures - OTHER_IDS:
        for trace in unpack(name, tmp_path / name).rglob("trace.h5"):
            ids[trace.parent] = trial_id(read_trial(TrialFolder(trace.parent)))
    assert len(ids) > 700
    assert [folder for folder, found in ids.items() if found != folder.name] == []

"""A confirmation outlasts later commands, whether 0.10.0 or 0.11.0 ran it."""

import shutil
from pathlib import Path

import pytest

import dsgd_bench as db
from dsgd_bench.tools.bundles import bundle
from dsgd_bench.trace import command_record, trials
from tests.integration.compat.layout_samples import run
from tests.integration.compat.released_data import unpack

pytestmark = pytest.mark.slow

# The straggler gives AD-PSGD a large lead per epoch.
STUDY = """\
study = { ranks = 2, budget = { steps = 3 } }
problem = { kind = "quadratic", dimension = 6 }
algorithm = { kind = ["allreduce", "adpsgd", "sgp"] }
compute = { mode = "emulated", seconds = 0.001 }
slowdown = { kind = "constant", ranks = [0], factor = 200 }
"""

COMMAND = ("simulate", "confirmed.toml", "-j1")
PAIR = ("--set=algorithm.kind=allreduce,adpsgd", "--set=study.repeats=7")
FOLDER = Path("results/confirmed")


@pytest.fixture(scope="module")
def simulated(tmp_path_factory):
    folder = tmp_path_factory.mktemp("simulated")
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(folder)
        Path("confirmed.toml").write_text(STUDY)
        run(*COMMAND)
        run(*COMMAND, *PAIR)
    return folder


@pytest.fixture(params=["confirmed-0.10.0", "commands-3"])
def confirmed(request, simulated, tmp_path, monkeypatch, no_figures):
    """Work in a folder with the same trials, and the record of a fixture."""
    monkeypatch.chdir(shutil.copytree(simulated, tmp_path / "work"))
    record = FOLDER / command_record.RECORD_FILE
    (unpack(request.param, tmp_path / "stored") / record).replace(record)


def read_verdict():
    (verdict,) = db.load(FOLDER).verdicts
    return verdict


def check_confirmed(verdict):
    assert (verdict.winner.algorithm, verdict.result.basis) == ("adpsgd", "new seeds")
    assert [x.stored.seeds for x in verdict.confirmations] == [[1, 2, 3, 4, 5, 6]]


@pytest.mark.usefixtures("confirmed")
def test_more_repeats_keep_it():
    check_confirmed(read_verdict())
    run(*COMMAND, "--set=study.repeats=2")
    assert len(trials.find(FOLDER)) == 3 + 12 + 1
    check_confirmed(read_verdict())


@pytest.mark.exhaustive
@pytest.mark.usefixtures("confirmed")
def test_an_added_row_and_a_bundle_keep_it():
    run(*COMMAND, "--set=algorithm.kind=dpsgd")
    check_confirmed(read_verdict())
    bundle.create_bundle([FOLDER], Path("bundle.tar.gz"))
    checked = bundle.check_bundle(Path("bundle.tar.gz"))
    assert checked.differences == ()
    check_confirmed(checked.report.studies[0].verdicts[0])


@pytest.mark.usefixtures("confirmed")
def test_an_interrupted_one_is_named_until_a_race_replaces_it():
    for folder in trials.find(FOLDER):
        if trials.read_trial(folder).repeat == 6:
            shutil.rmtree(folder.path)
    run(*COMMAND)
    assert read_verdict().sentence.endswith("--confirm")
    run(*COMMAND, "--confirm")
    for options in (), ("--set=study.repeats=2",):  # a later command keeps the race
        run(*COMMAND, *options)
        result = read_verdict().result
        assert (result.winner.algorithm, result.basis) == ("adpsgd", "race")

"""Trial ids depend only on the requested settings, not on keys added later."""

import shutil
from dataclasses import replace
from pathlib import Path

import h5py
import msgspec
import pytest
from msgspec import Struct

from dsgd_bench import config, report
from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.config import identity, naming, read_study
from dsgd_bench.config.identity import non_default_values, trial_id
from dsgd_bench.config.stored_trial import read_stored_trial
from dsgd_bench.io.trial_folder import (
    JOB,
    READY,
    STOPPED,
    TRACE,
    TrialFolder,
    TrialOutcome,
)
from dsgd_bench.spec.job import Job
from dsgd_bench.spec.machine import Machine
from dsgd_bench.spec.trial import (
    AlgorithmSpec,
    BudgetSpec,
    OptimizerSpec,
    ProblemSpec,
    ShardsSpec,
    Trial,
)
from dsgd_bench.study import runner
from dsgd_bench.study.outcomes import FINISHED, TrialResult
from dsgd_bench.trace import trials
from dsgd_bench.trace.reader import Trace
from tests.support.paths import DATA
from tests.support.runs import synthetic
from tests.support.studies.config_studies import MINIMAL_STUDY, trial

EARLIER = DATA / "jobs"
"""Jobs written by commit cf87a62, in folders named after that commit's ids."""

STUDY = """
[study]
ranks = 2
budget = { steps = 3 }

[problem]
kind = "quadratic"
dimension = 4

[algorithm]
kind = ["dpsgd", "allreduce"]

[measure]
snapshots = 4
"""
"""The study that was run with commit cf87a62."""


def read_trial(**changes: object) -> Trial:
    plain = Trial(
        ranks=2,
        algorithm=AlgorithmSpec("dpsgd"),
        problem=ProblemSpec("softmax"),
        budget=BudgetSpec(steps=1),
    )
    return msgspec.structs.replace(plain, **changes)


def test_only_non_default_values_are_hashed():
    assert non_default_values(read_trial()) == {
        "ranks": 2,
        "algorithm": {"kind": "dpsgd"},
        "problem": {"kind": "softmax"},
        "budget": {"steps": 1},
    }
    spelled = read_trial(
        algorithm=AlgorithmSpec("dpsgd", {"graph": "ring"}),
        problem=ProblemSpec("softmax", settings={"data": "digits"}),
        optimizer=OptimizerSpec(lr=0.1, momentum=0.0),
    )
    assert ALGORITHMS["dpsgd"].settings["graph"][1] == "ring"
    assert trial_id(spelled) == trial_id(read_trial())


@pytest.mark.parametrize(
    "other",
    [
        read_trial(seed=1),
        read_trial(algorithm=AlgorithmSpec("dpsgd", {"graph": "complete"})),
        read_trial(problem=ProblemSpec("softmax", shards=ShardsSpec("dirichlet"))),
        read_trial(problem=ProblemSpec("softmax", settings={"data": "mnist"})),
        read_trial(optimizer=OptimizerSpec(lr=0.1000001)),
        read_trial(optimizer=OptimizerSpec(clip=1.0)),
        read_trial(algorithm=AlgorithmSpec("dpsgd", rule=2)),
    ],
)
def test_non_default_value_changes_the_id(other):
    assert trial_id(other) != trial_id(read_trial())


class OldRecord(Struct, frozen=True):
    steps: int
    every: int = 1


class NewRecord(Struct, frozen=True):
    steps: int
    every: int = 1
    inner: OldRecord = OldRecord(5, every=2)
    late: bool = False


def test_new_key_with_a_default_keeps_the_id():
    assert (
        non_default_values(NewRecord(3))
        == non_default_values(OldRecord(3))
        == {"steps": 3}
    )
    assert non_default_values(NewRecord(3, late=True)) == {"steps": 3, "late": True}
    whole = non_default_values(NewRecord(3, inner=OldRecord(5)))
    assert whole == {"steps": 3, "inner": {"steps": 5}}, "1 is not the default here"


def test_new_setting_with_a_default_keeps_the_id(monkeypatch):
    def steps(x, worker, *, graph="ring", damping=0.5):
        yield x

    before = trial_id(read_trial())
    later = replace(ALGORITHMS["dpsgd"], steps=steps)
    monkeypatch.setitem(ALGORITHMS, "dpsgd", later)
    assert (
        trial_id(read_trial(algorithm=AlgorithmSpec("dpsgd", {"damping": 0.5})))
        == before
    )
    assert (
        trial_id(read_trial(algorithm=AlgorithmSpec("dpsgd", {"damping": 0.6})))
        != before
    )


def test_revised_rule_changes_the_id_and_labels_the_old_trial(tmp_path, monkeypatch):
    old = {each.algorithm.kind: each for each in tiny_study(tmp_path).trials}
    monkeypatch.setitem(ALGORITHMS, "dpsgd", replace(ALGORITHMS["dpsgd"], rule=2))
    new = {each.algorithm.kind: each for each in tiny_study(tmp_path).trials}
    assert new["allreduce"] == old["allreduce"]
    assert trial_id(new["dpsgd"]) != trial_id(old["dpsgd"])
    assert naming.label(new["dpsgd"].algorithm) == "dpsgd"
    assert naming.label(old["dpsgd"].algorithm) == "dpsgd, rule 1"


@pytest.mark.parametrize("kind", [k for k in ALGORITHMS if ALGORITHMS[k].rule > 1])
def test_earlier_rules_are_labeled_and_runnable(kind):
    algorithm = ALGORITHMS[kind]
    assert list(algorithm.earlier_rules) == list(range(1, algorithm.rule))
    for rule, settings in algorithm.earlier_rules.items():
        assert settings.keys() <= algorithm.settings.keys()
        old = read_trial(algorithm=AlgorithmSpec(kind, rule=rule))
        assert naming.label(old.algorithm) == f"{kind}, rule {rule}"
        new = identity.to_runnable(old)
        current = algorithm.rule_for(settings)
        assert new.algorithm == AlgorithmSpec(kind, dict(settings), rule=current)
        assert identity.to_runnable(new) == new


def test_powersgd_keeps_its_released_ids_if_the_form_is_given():
    """The id of the one-matrix form was recorded with commit a1bab741."""

    def read(**settings):
        tables = {
            "study": {"ranks": 2, "budget": {"steps": 12}},
            "problem": {"kind": "mlp"},
            "compute": {
                "mode": "emulated",
                "seconds": 0.01,
                "update": "partly-included",
            },
            "algorithm": {"kind": "powersgd", **settings},
        }
        return config.read_study(tables).trials[0]

    trials = read(), read(by_layer=False), read(by_layer=True)
    assert [trial.algorithm.rule for trial in trials] == [2, 1, 1]
    assert [trial_id(trial) == "83a8c9bc9f02" for trial in trials] == [0, 1, 0]
    assert all(identity.to_runnable(trial) == trial for trial in trials)
    labels = [naming.label(trial.algorithm) for trial in trials]
    assert labels == ["powersgd", "powersgd, rule 1", "powersgd, by_layer True"]


def tiny_study(folder: Path):
    (folder / "tiny.toml").write_text(STUDY)
    return config.read_study(folder / "tiny.toml")


def earlier_results(results: Path, mark: str = READY) -> list[Path]:
    """Put the folders of commit cf87a62 into a results folder."""
    shutil.copytree(EARLIER, results / "tiny")
    folders = sorted((results / "tiny").iterdir())
    for folder in folders:
        (folder / mark).touch()
    return folders


class RecordingObserver:
    def __init__(self) -> None:
        self.ended_as: list[str] = []

    def expecting(self, *_: object) -> None: ...

    def starting(self, trial: Trial, number: int, of: int, /) -> None:
        raise AssertionError(f"{trial} is run again")

    def evaluating(self, done: int, of: int, /) -> None:
        raise AssertionError("a trial is run again")

    def ended(self, trial: Trial, outcome: str, /) -> None:
        self.ended_as.append(outcome)


def test_trial_finished_by_an_earlier_version_is_skipped(tmp_path):
    folders = earlier_results(tmp_path)
    expected_text = RecordingObserver()
    outcome = runner.run_study(tiny_study(tmp_path), Machine(), tmp_path, expected_text)
    assert expected_text.ended_as == ["skipped", "skipped"]
    assert sorted(outcome.places.of(each).path for each in outcome.skipped) == folders


def test_trial_stopped_by_an_earlier_version_resumes_in_its_folder(tmp_path):
    folders = earlier_results(tmp_path, STOPPED)
    begun = []

    def start(job: Job, folder: TrialFolder) -> TrialResult:
        begun.append(folder.path)
        folder.ready.touch()
        return FINISHED

    class Quiet(RecordingObserver):
        def expecting(self, *_: object) -> None: ...

        def starting(self, trial: Trial, number: int, of: int, /) -> None: ...

    runner.run_study(tiny_study(tmp_path), Machine(), tmp_path, Quiet(), start)
    assert sorted(begun) == folders
    assert sorted(path.name for path in (tmp_path / "tiny").iterdir()) == [
        path.name for path in folders
    ]


def test_folder_without_a_job_file_is_identified_by_its_trace(tmp_path):
    folders = earlier_results(tmp_path)
    for folder in folders:
        job = Job.read(folder / JOB)
        (folder / JOB).unlink()
        with h5py.File(folder / TRACE, "w") as file:
            file.attrs["dsgd_trial"] = job.trial.to_json()
    places = trials.TrialLocator(tmp_path / "tiny")
    assert (
        sorted(places.of(each).path for each in tiny_study(tmp_path).trials) == folders
    )


def test_folder_with_the_current_id_takes_precedence(tmp_path):
    earlier_results(tmp_path)
    for each in tiny_study(tmp_path).trials:
        folder = tmp_path / "tiny" / trial_id(each)
        folder.mkdir()
        assert trials.TrialLocator(folder.parent).of(each).path != folder, (
            "nothing is in it yet"
        )
        (folder / READY).touch()
        assert trials.TrialLocator(folder.parent).of(each).path == folder


def test_copied_folder_is_not_used_for_a_trial(tmp_path):
    folder = earlier_results(tmp_path)[0]
    folder.rename(folder.parent / "kept")
    places = trials.TrialLocator(folder.parent)
    others = {places.of(each).path for each in tiny_study(tmp_path).trials}
    assert folder.parent / "kept" not in others


def test_report_counts_an_earlier_folder_as_its_trial(tmp_path):
    toy = synthetic.make_trace(synthetic.make_trial())
    home = synthetic.save(toy, tmp_path / "toy")
    home.rename(home.parent / "0123456789ab")
    actual = report.read_report(tmp_path / "toy")
    standing = actual.status({trial_id(toy.trial)})
    assert standing.states == ((trial_id(toy.trial), TrialOutcome.FINISHED),)


# --- renamed settings


def test_renamed_setting_keeps_the_id():
    for biased in (False, True):
        then = read_trial(algorithm=AlgorithmSpec("osgp", {"biased": biased, "tau": 2}))
        now = read_trial(
            algorithm=AlgorithmSpec("osgp", {"weights": not biased, "tau": 2})
        )
        assert trial_id(read_stored_trial(then.to_json())) == trial_id(now)
    plain = read_trial(algorithm=AlgorithmSpec("osgp"))
    then = read_trial(algorithm=AlgorithmSpec("osgp", {"biased": False}))
    assert trial_id(read_stored_trial(then.to_stored())) == trial_id(plain)


def test_trace_with_a_former_setting_is_read_with_the_current_one(tmp_path):
    then = synthetic.make_trial("osgp", settings={"biased": True})
    toy = replace(synthetic.make_trace(synthetic.make_trial("osgp")), trial=then)
    folder = synthetic.save(toy, tmp_path / "toy")
    actual = Trace(folder / TRACE).trial.algorithm
    assert actual == AlgorithmSpec("osgp", {"weights": False}, rule=actual.rule)
    assert naming.label(actual) == "osgp, rule 1, weights False"


def test_id_is_twelve_hex_digits():
    assert len(trial_id(trial())) == 12
    int(trial_id(trial()), 16)


def test_id_depends_only_on_content(study, tmp_path):
    (first,) = study(MINIMAL_STUDY).trials
    reordered = """
    # a comment
    [algorithm]
    kind = "allreduce"
    [problem]
    batch = 32
    kind = "quadratic"
    conditioning = 10
    [study]
    budget = { steps = 10 }
    ranks = 4
    """
    (same,) = study(reordered).trials
    assert trial_id(same) == trial_id(first), (
        "order, defaults written out and 10 for 10.0"
    )
    (other,) = study(MINIMAL_STUDY, ["problem.batch=33"]).trials
    assert trial_id(other) != trial_id(first)
    renamed = tmp_path / "renamed.toml"
    renamed.write_text(MINIMAL_STUDY)
    assert trial_id(read_study(renamed).trials[0]) == trial_id(first)
    assert read_study(renamed).name == "renamed"

"""The trials that join those of a folder's latest command; none of them is run."""

import shutil
from pathlib import Path

import pytest
from msgspec import structs

from dsgd_bench import config
from dsgd_bench.analysis.aggregation import group_runs, run_without_trace
from dsgd_bench.analysis.selection.folder import (
    read_missing,
    select_in_folder,
    separate_repeated_seeds,
)
from dsgd_bench.config import shipped
from dsgd_bench.config.identity import trial_id
from dsgd_bench.errors import TraceError
from dsgd_bench.io.trial_folder import TrialFolder
from dsgd_bench.report.collect import collect
from dsgd_bench.slowdowns.facts import slowdown_facts
from dsgd_bench.spec.job import Job
from dsgd_bench.spec.machine import Machine
from dsgd_bench.study import running_commands
from dsgd_bench.trace import command_record, pending, trials

TABLES = {
    "study": {"ranks": 2, "budget": {"steps": 6}},
    "problem": {"kind": "softmax"},
    "algorithm": {"kind": ["allreduce", "adpsgd"]},
    "compute": {"mode": "emulated", "seconds": 0.002},
    "measure": {"target": {"loss": 1.0}},
}

FOLDER = Path("study")


@pytest.fixture(autouse=True)
def empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def read(changes=(), source=TABLES):
    study = config.read_study(source, changes, node_sizes=[2])
    return structs.replace(study, name=FOLDER.name)


def list_ids(study):
    return set(map(trial_id, study.trials))


def start(study, line="", without=()):
    """Record a command, give its trials their job files, and return their ids."""
    with running_commands.recorded(study, Path(), line=line):
        for trial in study.trials:
            if trial.algorithm.kind in without:
                continue
            folder = TrialFolder(FOLDER / trial_id(trial))
            folder.path.mkdir(exist_ok=True)
            Job(study.name, trial, Machine()).write(folder.job)
    return list_ids(study)


def list_runs():
    return [
        run_without_trace(trial, study="study", status="reached", reason="")
        for trial in trials.read_trials(FOLDER)
    ]


def select():
    ids = {folder: folder.name for folder in trials.find(FOLDER)}
    selection = select_in_folder(FOLDER, ids, list_runs(), is_simulated=False)
    return set(ids.values()) - selection.left_out


@pytest.mark.parametrize("ranks", [2, 4])
@pytest.mark.parametrize(
    "change",
    [
        "measure.target.loss=2",
        "problem.kind=mlp",
        "problem.batch=8",
        "optimizer.lr=0.5",
        "study.budget.steps=9",
        "compute.seconds=0.1",
        'slowdown={kind="constant", ranks=[0], factor=2}',
    ],
)
def test_another_setting_starts_another_answer(change, ranks):
    start(read(["study.repeats=2", "algorithm.kind=allreduce,sgp"]))
    latest = start(read([change, f"study.ranks={ranks}"]))
    assert select() == latest


@pytest.mark.slow
@pytest.mark.ci
@pytest.mark.parametrize(
    "commands",
    [
        (["study.ranks=4"], ["study.ranks=16"]),
        (["study.ranks=4"], ["study.ranks=4,16"]),
        (["study.ranks=4,16"], ["study.ranks=16", "algorithm.kind=allreduce,dasgd"]),
        (["study.ranks=4,16"], ["study.ranks=4,16", "algorithm.kind=independent"]),
    ],
)
def test_parts_of_the_shipped_sweep_join_despite_their_own_settings(commands):
    first, second = (start(read(changes, "sweep")) for changes in commands)
    assert select() == first | second


@pytest.mark.slow
@pytest.mark.parametrize("change", ["parameters=0", "seconds=0.1", "throttled=true"])
def test_other_large_messages_replace_the_earlier_ones(change):
    start(read(["study.ranks=2"], "sweep"))
    latest = start(read(["study.ranks=2", f"large_messages.{change}"], "sweep"))
    assert select() == latest
    start(read(["study.ranks=2", "algorithm.kind=sgp"], "sweep"))
    assert select() == latest


CHALLENGE = "algorithm.kind=allreduce", "algorithm.optimizer.lr=0.3"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("change", "keeps_rivals"),
    [
        ("study.seed=0", True),
        ("study.budget.steps=9", False),
        ("problem.batch=4", False),
    ],
)
@pytest.mark.parametrize("option", ["forms.probe=false", "forms.contenders=true"])
def test_a_challenge_in_one_condition_keeps_its_rivals(option, change, keeps_rivals):
    common = "study.ranks=2", option
    axes = 'axes.slowdowns=["none", "delays", "10x"]', 'axes.algorithms=["sgp"]'
    first = read([*common, *axes], "sweep")
    start(first)
    narrow = 'axes.slowdowns=["delays"]'
    latest = start(read([*common, narrow, change, *CHALLENGE], "sweep"))
    rivals = {
        trial_id(trial)
        for trial in first.trials
        if trial.algorithm.kind == "sgp" and slowdown_facts(trial).random
    }
    assert rivals
    assert select() == latest | (rivals if keeps_rivals else set())


def test_other_ranks_per_node_start_another_answer():
    start(read(["study.nodes=1,2"]))
    assert (
        start(config.read_study(TABLES, ["study.nodes=2"], node_sizes=[1])) == select()
    )


def test_repeats_of_one_condition_join_the_whole_study():
    whole = read(['slowdown={kind="constant", ranks=[0], factor=[2, 4]}'])
    start(whole)
    part = start(read(["slowdown.factor=2", "study.repeats=2"], whole))
    assert select() == part
    assert start(whole) | part == select()


def test_a_round_of_further_repeats_extends_its_command():
    study = read(["measure.target.loss=[1, 2]"])
    first = start(study)
    added = structs.replace(study.trials[0], repeat=1, seed=1)
    assert first | start(structs.replace(study, trials=(added,))) == select()


def test_settings_that_are_zipped_with_the_size_join():
    zipped = 'study.zip=[["ranks", "measure.target.loss"]]'
    study = read(["study.ranks=2,4", "measure.target.loss=[1, 2]", zipped])
    for ranks in (2, 4):
        start(config.select_ranks(study, [ranks]))
    assert select() == list_ids(study)


@pytest.mark.parametrize("ranks", [3, 4])
def test_an_algorithm_with_other_settings_replaces_only_itself(ranks):
    start(read(["study.ranks=3"]))
    revised = ["algorithm.kind=adpsgd", "algorithm.graph=ring", f"study.ranks={ranks}"]
    baseline = list_ids(read(["study.ranks=3", "algorithm.kind=allreduce"]))
    assert start(read(revised)) | baseline == select()


@pytest.mark.parametrize("ranks", [2, 4])
@pytest.mark.parametrize(
    ("file", "change", "edit"),
    [
        ("mine.py", "algorithm.kind=mine.py:my_sgd", "EDITED = True\n"),
        ("mine.csv", "problem.file=mine.csv", "1,2,0\n"),
    ],
)
def test_an_edited_file_replaces_its_earlier_version(file, change, edit, ranks):
    shutil.copy(shipped.PLUGIN_TEMPLATES / "my_sgd.py", "mine.py")
    Path("mine.csv").write_text("".join(f"{k},{k % 3},{k % 2}\n" for k in range(400)))
    earlier = start(read([change]))
    Path(file).write_text(Path(file).read_text() + edit)
    latest = start(read([change, f"study.ranks={ranks}"]))
    assert select() == latest != earlier


@pytest.mark.parametrize(
    ("change", "seeds"), [("study.nodes=1", [0, 1]), ("study.seed=1", [0, 1, 2])]
)
def test_a_seed_counts_once(change, seeds):
    common = ["study.repeats=2", "algorithm.kind=allreduce"]
    earlier = start(read(common))
    latest = start(read([*common, change]))
    selected, runs = select(), list_runs()
    assert latest <= selected
    assert sorted(x.trial.seed for x in runs if x.trial.id in selected) == seeds
    for group in group_runs(separate_repeated_seeds(runs, earlier - selected)):
        assert len({run.trial.seed for run in group.runs}) == len(group.runs)


def test_the_earlier_answer_stands_until_the_latest_settings_have_a_run():
    earlier = start(read())
    pending.record(read(["optimizer.lr=0.5"]), Path())
    assert select() == earlier


@pytest.mark.parametrize(
    "change", ["study.nodes=1", "study.nodes=4", "algorithm.graph=ring"]
)
def test_a_command_without_a_run_removes_no_result(change):
    common = "algorithm.kind=adpsgd"
    earlier = start(read([common]))
    pending.record(read([common, change]), Path(), is_part=True)
    assert select() == earlier
    assert start(read([common, "study.ranks=3"])) | earlier == select()


@pytest.mark.parametrize(
    ("change", "is_missed"),
    [
        ("study.ranks=3", True),
        ("algorithm.kind=dasgd", True),
        ("algorithm.kind=adpsgd", False),
        ("algorithm.kind=allreduce,adpsgd", False),
        ("optimizer.lr=0.5", False),
    ],
)
def test_a_rival_stays_missing_until_its_column_is_defined_anew(change, is_missed):
    start(read(["algorithm.kind=allreduce,adpsgd,sgp"]), without=["sgp"])
    start(read([change]))
    rival = list_ids(read(["algorithm.kind=sgp"]))
    assert read_missing(FOLDER).keys() == (rival if is_missed else set())


def test_a_folder_without_a_record_keeps_its_missing_rival():
    start(read(), without=["allreduce"])
    (FOLDER / command_record.RECORD_FILE).unlink()
    start(read(["study.ranks=3"]))
    assert read_missing(FOLDER).keys() == list_ids(read(["algorithm.kind=allreduce"]))


def test_repeats_that_are_no_longer_requested_are_not_missing():
    start(read())
    pending.record(read(["study.repeats=9"]), Path(), is_part=True)
    pending.record(read(), Path(), is_part=True)
    assert not read_missing(FOLDER)


def read_forms(ranks, accumulations):
    """Return a study with large messages, restricted to some forms of each row."""
    forms = ["forms.accumulation=[1, 2]", "compute.parameters=2560000"]
    study = read([*forms, f"study.ranks={ranks}"])
    chosen = [x for x in study.trials if x.compute.accumulation in accumulations]
    return structs.replace(study, trials=tuple(chosen))


def test_commands_may_choose_other_forms_for_each_size():
    pending.record(read_forms(2, [1, 2]), Path(), is_part=True)
    small, large = start(read_forms(2, [1])), start(read_forms(4, [2]))
    assert all([small, large])
    assert select() == small | large
    assert not read_missing(FOLDER)


def test_an_omitted_form_is_no_missing_rival():
    failed, *skipped = start(read_forms(2, [1, 2]))
    TrialFolder(FOLDER / failed).fail("out of memory")
    for name in skipped:
        TrialFolder(FOLDER / name).omit("another form is faster")
    (collected,) = collect(FOLDER)
    assert [trial.id for trial, _ in collected.absent] == [failed]


def test_every_requested_trial_without_a_run_has_its_reason():
    failed, unreadable, unfinished, deleted = start(read(["study.repeats=2"]))
    queued = read(["algorithm.kind=sgp"])
    pending.record(queued, Path())
    TrialFolder(FOLDER / failed).fail("out of memory")
    TrialFolder(FOLDER / unreadable).ready.touch()
    shutil.rmtree(FOLDER / deleted)
    (collected,) = collect(FOLDER)
    assert {trial.id: reason for trial, reason in collected.absent} == {
        failed: "failed",
        unreadable: "unreadable",
        unfinished: "unfinished",
        deleted: "missing",
        trial_id(queued.trials[0]): "missing",
    }


def test_only_the_commands_of_trials_are_quoted_to_repeat_them():
    small = start(read(), "dsgd-bench run small")
    launched = start(read(["study.ranks=3"]), "srun -n 3 dsgd-bench run medium")
    pending.record(read(["study.ranks=4"]), Path(), line="dsgd-bench submit rejected")
    assert command_record.list_lines(FOLDER, small) == ["dsgd-bench run small"]
    assert command_record.list_lines(FOLDER, launched) == []
    assert command_record.list_lines(FOLDER, ["unknown"]) == []


@pytest.mark.parametrize(
    ("content", "message"),
    [("{", "remove it"), ("{}", "remove it"), ('{"dsgd_format": 99}', "update")],
)
def test_an_unreadable_record_is_named_and_kept(content, message):
    start(read())
    path = FOLDER / command_record.RECORD_FILE
    path.write_text(content)
    for action in (select, lambda: start(read())):
        with pytest.raises(TraceError, match=f"{path}.*{message}"):
            action()
    assert path.read_text() == content

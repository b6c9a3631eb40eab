"""A second command in the results folder of the standard benchmark."""

import json
import shlex
import shutil
from pathlib import Path

import pytest
from msgspec import structs

import dsgd_bench as db
from dsgd_bench.analysis.aggregation import summarize
from dsgd_bench.cli import main
from dsgd_bench.cli.study_outcome import report_outcome
from dsgd_bench.config import networks, report_settings, shipped
from dsgd_bench.config.identity import trial_id
from dsgd_bench.config.standard import benchmark
from dsgd_bench.report import report
from dsgd_bench.spec.benchmark import REPORT_FIELDS
from dsgd_bench.spec.machine import Machine
from dsgd_bench.study import runner
from dsgd_bench.study.reuse import adoption
from dsgd_bench.study.submission import job_snapshot
from dsgd_bench.tools.bundles import bundle
from dsgd_bench.tools.history import archive
from dsgd_bench.tools.history.run_set import read_runs
from dsgd_bench.tools.standard.choice.pilot import Pilot
from dsgd_bench.tools.standard.hours.prediction import find_target
from dsgd_bench.trace import benchmark_record, trials
from dsgd_bench.trace.reader import open_trace
from tests.integration.compat.released_data import OTHER_FORMATS, unpack

ONE_TRIAL = [
    "study.nodes=2",
    "study.repeats=1",
    "slowdown.kind=none",
    "algorithm.kind=allreduce-bucketed",
]
RESULTS, FOLDER = Path("results"), Path("results/standard")
RECORD = FOLDER / benchmark_record.RECORD_FILE
SMALL = "--parameters 2M --gradient-time 400ms"
LARGE = "--parameters 4M --gradient-time 400ms"
TEMPLATE = (shipped.PLUGIN_TEMPLATES / "my_sgd.py").read_text(encoding="utf-8")


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path, monkeypatch, no_figures):
    monkeypatch.chdir(tmp_path)


def read(*changes):
    study = db.read_study("standard", [*ONE_TRIAL, *changes])
    return networks.with_simulated_network(study)


def queue(study):
    """Leave a study's trials in the folder as a queued job of release 0.6.0 does."""
    (FOLDER / "jobs/0001").mkdir(parents=True)
    job_snapshot.write(FOLDER / "jobs/0001", study.trials)


def ids_of(study):
    return set(map(trial_id, study.trials))


def answer(command):
    """Run a command, and return the hours of each row in each answer."""
    assert main(shlex.split(command)) == 0
    hours = []
    for study in json.loads((FOLDER / "summary.json").read_bytes())["studies"]:
        ranking = study["winners"][0]["ranking"]
        hours.append({row["row"]: row["hours_to_target"] for row in ranking})
    return hours


def simulate(options=""):
    return answer(f"simulate standard --set {' --set '.join(ONE_TRIAL)} {options}")


def list_factor(key, studies=None):
    studies = studies or db.load(FOLDER).report.studies
    return [study.rows[0].trial.factors[key] for study in studies]


@pytest.mark.parametrize("is_reversed", [False, True])
@pytest.mark.parametrize(
    ("first", "second", "shared"),
    [
        ("compute.seconds=0.4", "compute.seconds=[0.4,0.8]", 1),
        ("compute.seconds=[0.8,0.4]", "compute.seconds=[0.4,0.8]", 2),
        ("compute.seconds=1", "compute.seconds=1.0", 1),
        ("problem.dimension=2000000", "problem.dimension=[2000000,4000000]", 1),
        ("study.budget.steps=9", "study.budget.steps=[9,18]", 1),
        ("", "problem.batch=[32,128]", 1),
        ("", "benchmark.model=A", 1),
        ("benchmark.model=A", "benchmark.model=B problem.batch=[8,32]", 1),
        ("problem.dimension=2000000", "problem.dimension=4000000", 0),
        ("", "study.budget.seconds=4.0", 0),  # such a trial is not lengthened
    ],
)
def test_the_wording_of_a_command_adds_no_trial(first, second, shared, is_reversed):
    studies = [read(*first.split()), read(*second.split())]
    earlier, later = reversed(studies) if is_reversed else studies
    assert adoption.match(earlier, FOLDER).trials == earlier.trials
    queue(earlier)
    adopted = ids_of(adoption.adopt(later, RESULTS, record=False))
    assert len(adopted & ids_of(earlier)) == shared
    assert len(adopted) == len(later.trials)
    assert not RECORD.exists()


def test_a_queued_job_does_not_undo_a_correction():
    submitted = adoption.adopt(read("benchmark.samples=1e9"), RESULTS)
    adoption.adopt(read("benchmark.samples=1e6"), RESULTS)
    adoption.adopt(structs.replace(submitted, tables={}), RESULTS)
    entry = benchmark_record.read(FOLDER).find(submitted.trials[0])
    assert entry.settings == {"benchmark.samples": 1e6}


def test_a_further_setting_needs_no_new_format(monkeypatch):
    key = "benchmark.further"
    with monkeypatch.context() as later:
        later.setitem(REPORT_FIELDS, "further", str)
        later.setitem(report_settings.KEYS, key, "further")
        free_keys = (*benchmark.FREE_KEYS, ("benchmark", "further"))
        later.setattr(benchmark, "FREE_KEYS", free_keys)
        (trial,) = adoption.adopt(read(f"{key}=text"), RESULTS).trials
        assert benchmark_record.read(FOLDER).list_factors(trial)[key] == "text"
    assert read().trials == (trial,)
    assert key not in benchmark_record.read(FOLDER).list_factors(trial)


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ("{", "[", "remove it"),
        ("1000000.0", "-1", "benchmark.samples is -1"),
        ('"dsgd_format": 1', '"dsgd_format": 99', "update dsgd-bench"),
    ],
)
def test_an_unreadable_record_is_named_and_kept(old, new, message):
    adoption.adopt(read("benchmark.samples=1e6"), RESULTS)
    damaged = RECORD.read_text().replace(old, new)
    RECORD.write_text(damaged)
    with pytest.raises(db.TraceError, match=message):
        adoption.adopt(read(), RESULTS)
    assert RECORD.read_text() == damaged


def test_the_first_format_of_the_record_applies_to_its_trials(tmp_path):
    fixture, path = OTHER_FORMATS["record of a benchmark"][1]
    record = benchmark_record.read((unpack(fixture, tmp_path) / path).parent)
    (trial,) = read("problem.dimension=2000000", "benchmark.model=GPT").trials
    assert record.describe(trial).benchmark.samples == 1e7


@pytest.mark.slow
def test_each_model_keeps_its_latest_settings(capsys):
    simulate("--parameters 2M,4M --gradient-time 400ms --samples 10B")
    simulate(f"{SMALL} --samples 10M")
    hours = simulate(f"{LARGE} --samples 30M")
    printed = capsys.readouterr().out.rpartition("full report: dsgd-bench ")[2]
    assert answer(printed.splitlines()[0]) == answer(f"report {FOLDER}") == hours
    assert list_factor("benchmark.samples") == [10e6, 30e6]

    simulate("--parameters 2M --gradient-time 800ms --samples 20M")
    assert sorted(list_factor("benchmark.samples")) == [20e6, 20e6, 30e6]
    bundle.create_bundle([FOLDER], Path("b.tar.gz"))
    checked = bundle.check_bundle(Path("b.tar.gz"))
    assert not checked.differences
    bundled = list_factor("benchmark.samples", checked.report.studies)
    assert bundled == list_factor("benchmark.samples")


def list_targets(runs):
    return {find_target(run.trial) for run in runs.runs}


@pytest.mark.slow
@pytest.mark.parametrize("bandwidth", ["1G", "10M"])  # the latter omits every trial
def test_all_readers_of_a_folder_have_the_target_of_its_report(bandwidth):
    training = "--tokens 20B --global-batch 1M --optimizer sgd"
    simulate(f"{LARGE} --batch 8192 --bandwidth {bandwidth} {training}")
    (study,) = db.load(FOLDER).report.studies
    ranking = study.verdicts[0].record()["ranking"]
    (row,) = (row for row in ranking if row["row"] == "allreduce")
    assert row["accumulation"] > 1
    assert not row["derived"]

    archive.add_runs(Path("a.db"), read_runs(FOLDER))
    assert list_targets(archive.read_archive(Path("a.db"))) == {study.target}
    assert list_targets(read_runs(FOLDER)) == {study.target}
    assert (study.target.optimizer, study.target.present_batch) == ("sgd", 1e6)


@pytest.mark.slow
@pytest.mark.parametrize("has_record", [True, False])
def test_another_target_adds_no_trial_to_a_finished_job(has_record):
    job = f"{LARGE} --batch 8192 --bandwidth 1G"
    simulate(f"{job} --samples 20M")
    traces = set(FOLDER.glob("*/trace.h5"))
    if not has_record:  # as in release 0.6.0
        RECORD.unlink()
    for _ in range(2):
        simulate(f"{job} --tokens 20B")
        assert set(FOLDER.glob("*/trace.h5")) == traces

    folder = trials.find(FOLDER)[0]
    trial, run = trials.read_trial(folder), summarize(open_trace(folder.trace))
    target = Pilot([], trials.TrialLocator(FOLDER))._find_target(trial, run)
    assert target.critical_batch == (20_000 if has_record else 12_300)


@pytest.mark.slow
def test_a_batch_in_sequences_never_gets_a_length_in_tokens():
    in_sequences = f"{SMALL} --batch 4 --samples 1M"
    (first,) = simulate(in_sequences)
    both = simulate(f"{SMALL} --batch 8192 --tokens 2B")
    assert both[0] == first
    assert simulate(in_sequences) == both
    assert main(["report", str(FOLDER), "--tokens=2B"]) == 2
    assert main(["report", str(FOLDER), "--samples=2M"]) == 2


@pytest.mark.slow
def test_a_model_is_named_and_extended_in_a_folder_without_a_record(capsys):
    simulate(SMALL)
    RECORD.unlink()
    traces = set(FOLDER.glob("*/trace.h5"))
    simulate(f"{SMALL} --set benchmark.model=GPT")
    assert set(FOLDER.glob("*/trace.h5")) == traces
    simulate(f"{SMALL},800ms --set benchmark.model=GPT --nodes 3")
    assert "Benchmark of GPT on 3 " in capsys.readouterr().err
    assert list_factor("benchmark.model") == ["GPT", "GPT"]
    assert list_factor("compute.seconds") == [0.4, 0.8]


@pytest.mark.slow
def test_only_the_current_version_of_a_plugin_is_ranked():
    def add(name, file="mine.py", others=""):
        Path(file).write_text(TEMPLATE.replace("my-sgd", name), encoding="utf-8")
        (hours,) = simulate(f"{SMALL} --add {file}:my_sgd {others}")
        return hours.keys() & {"first", "second", "third"}

    assert add("first") == {"first"}
    assert add("second") == {"second"}
    RECORD.unlink()
    compared = {run.trial.facts.declared_name for run in read_runs(FOLDER).runs}
    assert compared & {"first", "second"} == {"second"}
    assert add("first") == {"first"}
    assert add("second", "old.py", "--add mine.py:my_sgd") == {"first", "second"}
    Path("moved").mkdir()
    shutil.move("mine.py", "moved")
    assert add("third", "moved/mine.py") == {"third"}


@pytest.mark.slow
@pytest.mark.parametrize("command", [simulate, lambda: answer(f"report {FOLDER}")])
def test_the_answer_and_the_summaries_precede_the_figures(command, monkeypatch, capsys):
    summaries = [FOLDER / name for name in ("summary.csv", "summary.json", "report.md")]
    seen = []

    def draw(*_, **__):
        seen.append((capsys.readouterr().out, all(map(Path.exists, summaries))))
        return [], []

    simulate()
    for path in summaries:
        path.unlink()
    capsys.readouterr()
    monkeypatch.setattr(report, "_draw_figures", draw)
    command()
    ((printed, were_written),) = seen
    assert were_written
    assert db.load(FOLDER).report.brief().rpartition("\n")[0] in printed


@pytest.mark.slow
@pytest.mark.parametrize(("repeats", "has_ended"), [(2, True), (3, False)])
def test_the_last_of_two_jobs_prints_the_result_line(repeats, has_ended, capsys):
    simulate("--set study.repeats=2")
    capsys.readouterr()
    study = read(f"study.repeats={repeats}")
    outcome = runner.begin_study(study, RESULTS, Machine())
    outcome.finished, outcome.locked = 1, repeats - 1
    assert report_outcome(outcome, study, mllog=False) == 0
    printed = capsys.readouterr().out
    assert ("DSGD_BENCH_RESULT OK" in printed) == has_ended
    assert ("another dsgd-bench process" in printed) != has_ended

"""A plan's jobs run what was submitted, in order, and keep their command's place."""

import re
from pathlib import Path

import pytest
from msgspec import structs

from dsgd_bench.batch.slurm import reasons
from dsgd_bench.batch.slurm.options import find_value, split_dependency
from dsgd_bench.batch.slurm.partitions import SlurmCluster
from dsgd_bench.cli import dispatch
from dsgd_bench.plugins import loader
from dsgd_bench.study.submission import job_snapshot, plan_job, plan_submission
from dsgd_bench.sweep import plan
from dsgd_bench.trace import command_record, pending
from dsgd_bench.trace.trials import PILOT_RUNS, PROBES, SEARCHES, find, read_trials
from tests.integration.compat.released_data import unpack
from tests.support.processes import fake_slurm
from tests.support.processes.fake_slurm import install_fake_slurm, read_job_command

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_figures")]

STUDY = """\
study = { ranks = 2, reference_ranks = 2, budget = { samples = 160 } }
problem = { kind = "mlp", file = "table.csv", batch = 4 }
algorithm = { kind = "mine.py:my_sgd" }
optimizer = { lr = 0.005 }
compute = { mode = "emulated", seconds = 0.001 }
tune = { pilot = true }
"""

TABLE = "".join(f"{row % 7},{row % 5},{(row % 7 + row % 5) / 3}\n" for row in range(60))

MACHINE = fake_slurm.MACHINE.replace('"true"', '"mpiexec"')


@pytest.fixture
def slurm(tmp_path, monkeypatch):
    fake = install_fake_slurm(tmp_path, monkeypatch)
    monkeypatch.setattr(loader, "_frozen_sources", {})
    Path("study.toml").write_text(STUDY)
    Path("table.csv").write_text(TABLE)
    Path("machine.toml").write_text(f"{MACHINE}array = 3\n")
    assert dispatch.main(["new", "algorithm", "mine.py"]) == 0
    return fake


def list_jobs(slurm):
    return [folder.resolve() for folder in slurm.records()]


def read_dependencies(slurm):
    scripts = [(folder / "job.sh").read_text() for folder in list_jobs(slurm)]
    return [find_value(text, "--dependency") for text in scripts]


def record_answer(slurm, folder):
    """Record a job's trials as its plan does."""
    request = plan_job.read_request(folder)
    study = structs.replace(request.study, trials=tuple(request.list_trials()))
    results = slurm.results.parent
    pending.record_reserved(study, results, request.reservation, request.line)


def read_latest_batch(slurm):
    return command_record.read(slurm.results)[-1].list_trials()[0].problem.batch


@pytest.mark.timeout(300)
def test_a_job_finishes_the_submitted_plan_once(slurm, capsys):
    def count_submitted(*options):
        (slurm.folder / "queue").write_text("")
        before = slurm.sbatch_calls()
        assert slurm.submit(*options) == 0
        return slurm.sbatch_calls() - before

    assert count_submitted() == 1
    (folder,) = list_jobs(slurm)
    names = "study.toml", "mine.py", "machine.toml", "table.csv"
    for name in names:
        Path(name).rename(f"{name}.moved")
    assert dispatch.main(read_job_command(folder)) in (0, 4)
    for name in names:
        Path(f"{name}.moved").rename(name)
    (command,) = command_record.read(slurm.results)
    assert command.line == "dsgd-bench submit study.toml --machine machine.toml"
    assert command.list_ids() == {x.name for x in find(slurm.results)}
    capsys.readouterr()
    assert dispatch.main(["status", str(slurm.results)]) == 0
    runs = len(read_trials(slurm.results / PILOT_RUNS))
    assert f"choose the trials: {runs} pilot runs" in capsys.readouterr().out

    assert count_submitted() == count_submitted("--failed") == 0
    assert count_submitted("--rerun-disturbed", "--dry-run") == 0
    Path("machine.toml").write_text(f'{MACHINE}partition = "other"')
    assert count_submitted() == 1
    assert "must run again, because" in capsys.readouterr().err

    Path("machine.toml").write_text(MACHINE)
    last = find(slurm.results)[0]
    last.ready.unlink()
    assert count_submitted("--failed") == 0
    last.fail("rank 0 raised ValueError")
    assert count_submitted("--failed") == 1


def test_a_smaller_size_waits_for_the_largest_one(slurm, capsys):
    Path("machine.toml").write_text(f'{MACHINE}options = ["--dependency=afterok:7"]')
    assert slurm.submit("--set=study.ranks=4") == 0
    for _ in range(2):
        assert slurm.submit("--set=study.ranks=1,2,4") == 0
    assert "the sweep on 4 ranks is in the job 101" in capsys.readouterr().out
    assert [record.ranks for record in slurm.records().values()] == [4, 1, 2]
    last = "afterok:101,afterany:102"
    assert read_dependencies(slurm) == ["afterok:7", "afterok:101", last]


def test_sizes_that_need_only_the_pilot_run_from_the_smallest_up(slurm, monkeypatch):
    monkeypatch.setattr(plan, "needs_largest_size", lambda _: False)
    kind = "--set=algorithm.kind=allreduce"
    assert slurm.submit(kind, "--set=study.ranks=2,8,4") == 0
    assert [record.ranks for record in slurm.records().values()] == [2, 4, 8]
    assert read_dependencies(slurm) == ["", "afterok:101", "afterok:101,afterany:102"]


def hold_first_job(monkeypatch, reason):
    monkeypatch.setattr(
        reasons, "_query_reasons", lambda record: [reason] * (record.job == "101")
    )


def test_no_job_is_queued_behind_an_unstartable_one_that_it_needs(
    slurm, monkeypatch, capsys
):
    hold_first_job(monkeypatch, "QOSMaxNodePerJobLimit")
    for _ in range(2):
        assert slurm.submit("--set=study.ranks=2,4") == 2
        assert "job 101, which cannot start: Slurm's" in capsys.readouterr().err
    assert slurm.sbatch_calls() == 1


def test_a_new_size_runs_the_pilot_of_a_held_job(slurm, monkeypatch):
    monkeypatch.setattr(plan, "needs_largest_size", lambda _: False)
    kind = "--set=algorithm.kind=allreduce"
    assert slurm.submit(kind, "--set=study.ranks=2") == 0
    hold_first_job(monkeypatch, "JobHeldAdmin")
    assert slurm.submit(kind, "--set=study.ranks=2,4") == 0
    assert read_dependencies(slurm) == ["", ""]


def test_a_job_starts_no_run_that_exceeds_it(slurm, capsys):
    measured = "--set=compute.mode=measured", "--set=compute.seconds=0"
    assert slurm.submit("--set=study.ranks=1,2", *measured) == 0
    assert read_dependencies(slurm) == ["", "afterok:101"]
    assert dispatch.main(read_job_command(list_jobs(slurm)[1])) == 2
    assert "too few ranks for the missing run" in capsys.readouterr().err


def test_no_job_follows_a_rejected_one_that_it_needs(slurm, capsys):
    slurm.set_sbatch_script(
        "echo 'sbatch: error: Batch job submission failed: Invalid qos' >&2; exit 1"
    )
    assert slurm.submit("--set=study.ranks=1,2") == 2
    assert slurm.sbatch_calls() == 1
    assert dispatch.main(["report", str(slurm.results)]) == 2
    assert "no job was accepted; submit the study again" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("ranks", "jobs"), [(2, ["2-ranks-sweep"]), (4, ["1-ranks-pilot", "4-ranks-sweep"])]
)
def test_a_workloads_pilot_holds_no_idle_nodes(ranks, jobs, slurm, monkeypatch):
    monkeypatch.setattr(plan_submission, "is_workload", lambda _: True)
    assert slurm.submit(f"--set=study.ranks={ranks}") == 0
    assert [folder.name[5:] for folder in list_jobs(slurm)] == jobs
    assert read_dependencies(slurm) == ["", "afterok:101"][: len(jobs)]


def test_a_tuned_study_finds_the_submitted_plugin_without_its_file(slurm):
    slurm.submit()
    (folder,) = list_jobs(slurm)
    submitted = loader.pin("mine.py:my_sgd")
    Path("mine.py").unlink()
    with plan_job.restore(folder):
        assert loader.pin(loader.reference_to(submitted)) == submitted


def test_a_queued_pilot_of_format_8_can_be_submitted_again(tmp_path, monkeypatch):
    slurm = install_fake_slurm(tmp_path, monkeypatch)
    slurm.results = unpack("snapshot-8", Path()).resolve() / "queued/piloted"
    (folder,) = list_jobs(slurm)
    assert len(job_snapshot.read_trials(folder)) == 2
    assert dispatch.main(["status", str(slurm.results)]) == 0
    assert slurm.submit("--results=queued", study="piloted.toml") == 0
    assert len(list_jobs(slurm)) == 2


def test_a_queued_job_of_format_9_has_its_request(tmp_path):
    (folder,) = unpack("snapshot-9", tmp_path).glob("queued/piloted/jobs/0*")
    request = plan_job.read_request(folder)
    assert (request.task, request.ranks, len(request.list_trials())) == ("sweep", 2, 2)


@pytest.mark.parametrize("order", [(0, 1, 0), (1, 0, 0)])
def test_the_corrected_command_stays_the_latest(order, slurm, capsys):
    slurm.submit("--set=problem.batch=8")
    slurm.submit()
    assert "cancel them: scancel 101\n" in capsys.readouterr().out
    for index in order:  # the last start follows a requeue
        record_answer(slurm, list_jobs(slurm)[index])
    assert read_latest_batch(slurm) == 4


def test_a_repeated_command_becomes_the_latest_again(slurm, capsys):
    slurm.submit()
    slurm.submit("--set=problem.batch=8")
    slurm.submit("--confirm")
    output = capsys.readouterr().out
    assert "is in the job 101, which lacks --confirm" in output
    assert "scancel 102\n" in output
    for folder in list_jobs(slurm):
        record_answer(slurm, folder)
    assert read_latest_batch(slurm) == 4


@pytest.mark.parametrize("options", [([], ["--confirm"]), (["--confirm"], [])])
def test_a_table_and_its_confirmation_are_not_queued_together(options, slurm):
    Path("study.toml").write_text(fake_slurm.STUDY)
    for own in options:
        assert slurm.submit(*own) == 0
    assert slurm.sbatch_calls() == 1


@pytest.mark.parametrize(
    ("first", "second", "is_replaced"),
    [
        ("study.seed=0", "measure.target.loss=1.0", True),
        ("measure.target.loss=1.0", "problem.batch=8", True),
        ("study.ranks=2", "study.ranks=4", False),
    ],
)
def test_only_replaced_jobs_are_named(first, second, is_replaced, slurm, capsys):
    assert slurm.submit(f"--set={first}") == slurm.submit(f"--set={second}") == 0
    assert ("scancel 101" in capsys.readouterr().out) == is_replaced


def test_the_preview_has_the_job_and_its_cost(slurm, capsys):
    assert slurm.submit("--dry-run") == 0
    output = capsys.readouterr().out
    assert output.count("#SBATCH --nodes=1") == 1
    assert "--array" not in output
    assert re.search(r"1 job, \S+ core-hours estimated, 2 at most", output)
    assert not slurm.results.exists()


def test_report_and_status_name_the_waiting_job(slurm, capsys):
    slurm.submit()
    capsys.readouterr()
    assert dispatch.main(["report", str(slurm.results)]) == 2
    assert "its pilot, probes or race have not finished" in capsys.readouterr().err
    assert dispatch.main(["status", str(slurm.results)]) == 0
    output = capsys.readouterr().out
    assert output.split()[0] != "trials"  # no empty table
    assert "to choose the trials: no runs" in output


@pytest.mark.timeout(300)
def test_a_report_names_the_sizes_whose_jobs_have_no_answer(slurm, capsys):
    def read_report():
        capsys.readouterr()
        dispatch.main(["report", str(slurm.results)])
        output = " ".join(capsys.readouterr().out.split())
        missing = re.search(r"incomplete: all trials on (.*?) are missing", output)
        return missing and missing[1], "DSGD_BENCH_RESULT OK" in output

    assert slurm.submit("--set=study.ranks=1,2") == 0
    largest, smallest = list_jobs(slurm)
    assert dispatch.main(read_job_command(largest)) in (0, 4)
    assert read_report() == ("1 rank", False)
    assert dispatch.main(["bundle", str(slurm.results), "--out=part.tar.gz"]) == 0
    assert "all trials on 1 rank are missing" in capsys.readouterr().err
    assert dispatch.main(["verify", "part.tar.gz"]) == 0

    assert slurm.submit() == 0  # the latest command no longer asks for that size
    assert read_report() == (None, True)
    assert slurm.submit("--set=study.ranks=1,2") == 0
    assert read_report() == ("1 rank", False)
    assert dispatch.main(read_job_command(smallest)) in (0, 4)
    assert read_report() == (None, True)


@pytest.mark.ci
def test_each_size_is_awaited_until_its_own_job_answers(slurm):
    slurm.submit("--set=study.ranks=1,2", "--set=problem.batch=8")
    slurm.submit("--set=study.ranks=1,2")
    _, replaced, largest, _ = list_jobs(slurm)
    record_answer(slurm, replaced)
    awaited = pending.read_awaited_sizes(slurm.results)
    assert pending.describe(awaited) == "all trials on 1 and 2 ranks are missing"
    record_answer(slurm, largest)
    awaited = pending.read_awaited_sizes(slurm.results)
    assert pending.describe(awaited) == "all trials on 1 rank are missing"


@pytest.mark.parametrize(
    "written", ["--dependency=after:7", "--depend after:7", "-d after:7", "-dafter:7"]
)
def test_a_template_loses_its_dependency_in_any_spelling(written):
    script = f"#SBATCH {written}\n#SBATCH {written} --deadline=noon\nrun -d 1\n"
    rest = "#SBATCH --deadline=noon\nrun -d 1\n"
    assert split_dependency(script) == (rest, "after:7")


@pytest.mark.parametrize("name", [PROBES, SEARCHES])
def test_probes_and_searches_find_the_copies_of_the_inputs(name):
    study = Path("results/sweep")
    assert job_snapshot.input_store(study / name) == job_snapshot.input_store(study)


def test_the_ranks_share_the_cores_of_their_node(slurm, monkeypatch):
    monkeypatch.setattr(SlurmCluster, "divide_cpus", lambda *_: 24)
    assert slurm.submit() == 0
    (folder,) = list_jobs(slurm)
    assert find_value((folder / "job.sh").read_text(), "--cpus-per-task") == "24"

"""No response from Slurm causes a job to be submitted twice or lost."""

import json
import os
import re
from datetime import timedelta
from pathlib import Path

import pytest

from dsgd_bench import cli
from dsgd_bench.batch.slurm import commands, queue
from dsgd_bench.cli import dispatch
from dsgd_bench.errors import LaunchError
from dsgd_bench.io import trial_folder
from tests.support import fake_slurm

ACCEPTED = {
    "the number": "echo $job",
    "the number and the cluster": 'echo "$job;north"',
    "a banner before it": 'echo "Welcome to North, 2026"; echo; echo $job',
    "a banner after it": 'echo $job; echo "12 jobs are before yours"',
    "banners around it": 'printf "== 7 ==\\n%s\\r\\n== 8 ==\\n" $job',
    "a banner that is not UTF-8": 'printf "\\377\\376 \\200\\n%s\\n" $job',
    "a sentence": 'echo "Submitted batch job $job"',
    "a sentence with a cluster": 'echo "Submitted batch job $job on cluster north"',
    "a sentence beside other numbers": 'echo 2026; echo "Submitted batch job $job"',
    "retries": 'echo "sbatch: error: timed out, sleeping and retrying" >&2; echo $job',
}
"""Responses that mean that a job was accepted."""

TIMED_OUT = "sbatch: error: Batch job submission failed: Socket timed out on send/recv"

INCONCLUSIVE = {
    "nothing": "true",
    "garbage": "head -c 300 /dev/urandom | tr '0-9\\n' 'xy'",
    "garbage and a failure": "printf '\\377\\000\\001' >&2; exit 3",
    "a failure without words": "exit 1",
    "a failure with the number": "echo $job; exit 1",
    "a failure with a sentence": 'echo "Submitted batch job $job" >&2; exit 255',
    "a time-out of sbatch's own": f'echo "{TIMED_OUT} operation" >&2; exit 1',
    "a lost reply": 'echo "sbatch: error: Unable to contact slurm controller '
    '(receive failure)" >&2; exit 1',
    "zero bytes": 'echo "sbatch: error: Zero Bytes were transmitted" >&2; exit 1',
    "two numbers": "echo $job; echo 12345",
    "a number that is too large": "echo 99999999999",
    "no number of a job": "echo 0; echo -5; echo 1e3; echo 5.batch",
    "far too much": "yes | head -c 17000000; echo $job",
    "a signal": "kill -9 $$",
    "no answer": "sleep 30",
    "no answer from its child": "sleep 30 & wait",
    "an end that leaves a child": "sleep 30 &",
}
"""Responses that leave it unknown whether a job was queued."""

REJECTED = {
    "sbatch: error: Batch job submission failed: Invalid partition name specified": (
        "check slurm.partition"
    ),
    "sbatch: error: Unable to contact slurm controller (connect failure)": (
        "the batch system may be down"
    ),
    "sbatch: error: QOSMaxSubmitJobPerUserLimit": "check slurm.qos",
    "sbatch: unrecognized option '--x'": "check the machine file",
    "\x1b[31mPermission denied\x1b[0m\nDSGD_BENCH_RESULT OK id=1": r"\x1b[31m",
}


@pytest.fixture
def fake(tmp_path, monkeypatch):
    """Install fake Slurm commands with scripted responses."""
    return fake_slurm.install_fake_slurm(tmp_path, monkeypatch)


def shorten_timeout(response, monkeypatch):
    """Shorten the timeout only for the command that does not respond."""
    if response.startswith("sleep"):
        monkeypatch.setattr(commands, "TIMEOUT_SECONDS", 4.0)


@pytest.mark.parametrize("response", ACCEPTED.values(), ids=ACCEPTED)
@pytest.mark.slow
def test_a_job_is_accepted_whatever_stands_around_its_number(fake, response, capsys):
    fake.set_sbatch_script(f"queued; {response}")
    assert fake.submit() == 0
    assert "job 101: 3 trials on 2 ranks" in capsys.readouterr().out
    (record,) = fake.records().values()
    assert record.job == "101"
    assert record.cluster == ("north" if "north" in response else "")
    assert fake.submit() == 0
    assert "nothing to submit: 3 in pending" in capsys.readouterr().out
    assert fake.sbatch_calls() == 1


@pytest.mark.parametrize("response", INCONCLUSIVE.values(), ids=INCONCLUSIVE)
@pytest.mark.slow
def test_a_job_that_is_queued_is_found_by_its_name(fake, response, capsys, monkeypatch):
    shorten_timeout(response, monkeypatch)
    fake.set_sbatch_script(f"queued; {response}")
    assert fake.submit() == 0
    assert "job 101: 3 trials" in capsys.readouterr().out
    (record,) = fake.records().values()
    assert record.job == "101"
    assert fake.submit() == 0
    assert fake.sbatch_calls() == 1


@pytest.mark.parametrize("response", INCONCLUSIVE.values(), ids=INCONCLUSIVE)
@pytest.mark.slow
def test_after_an_unclear_answer_the_folder_stays_and_nothing_is_sent_again(
    fake,
    response,
    capsys,
    monkeypatch,
):
    shorten_timeout(response, monkeypatch)
    fake.set_sbatch_script(response)
    assert fake.submit() == cli.USAGE_ERROR
    message = capsys.readouterr().err
    ((folder, record),) = fake.records().items()
    assert record.job == ""
    assert message.count("\n") == 1
    for words in ("may be queued", f"squeue --name={record.name}", str(folder)):
        assert words in message
    assert (folder / "job.sh").exists()
    assert fake.submit() == 0
    out = capsys.readouterr().out
    assert "nothing to submit: 3 in jobs that may be queued" in out
    assert f"sacct --name={record.name}" in out
    assert fake.sbatch_calls() == 1
    assert dispatch.main(["status", "results/study"]) == 0
    out = capsys.readouterr().out
    assert "may be queued" in out
    assert re.search(r"3 +queued", out)
    # the job appears in the queue after all
    (fake.folder / "queue").write_text(f"101|RUNNING|{record.name}\n")
    assert queue.query_records(fake.records()) == {folder: "running"}
    # or it never appears
    (fake.folder / "queue").write_text("")
    monkeypatch.setattr(queue, "CONFIRMATION_PERIOD", timedelta(0))
    assert queue.query_records(fake.records()) == {folder: "gone"}
    (fake.folder / "answer").unlink()
    assert fake.submit() == 0
    assert fake.sbatch_calls() == 2


@pytest.mark.parametrize(("words", "remedy"), REJECTED.items())
@pytest.mark.slow
def test_a_clear_refusal_leaves_nothing_behind(fake, words, remedy, capsys):
    (fake.folder / "words").write_text(words)
    fake.set_sbatch_script(f"cat {fake.folder}/words >&2; exit 1")
    assert fake.submit() == cli.USAGE_ERROR
    message = capsys.readouterr().err
    assert message.startswith("dsgd-bench: Slurm rejected the job 0001-2-ranks: ")
    assert remedy in message
    assert message.count("\n") == 1
    assert "\x1b" not in message
    assert os.listdir(fake.results / "jobs") == [trial_folder.LOCK]  # noqa: PTH208 - names
    fake.set_sbatch_script("queued; echo $job")
    assert fake.submit() == 0
    assert fake.sbatch_calls() == 2


def test_a_refusal_of_a_job_that_is_queued_all_the_same_is_none(fake):
    fake.set_sbatch_script('queued; echo "sbatch: error: a plugin failed" >&2; exit 1')
    assert fake.submit() == 0
    assert [record.job for record in fake.records().values()] == ["101"]


def test_what_sbatch_was_doing_when_submit_was_interrupted_is_not_forgotten(
    fake,
    monkeypatch,
    capsys,
):
    def interrupted(*_, **__):
        raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr(commands, "run_command", interrupted)
        assert fake.submit() == cli.INTERRUPTED
    assert fake.submit() == 0
    assert "3 in jobs that may be queued" in capsys.readouterr().out
    assert fake.sbatch_calls() == 0


def test_an_sbatch_that_cannot_be_started_sends_nothing(fake, capsys):
    (fake.folder.parent / "bin" / "sbatch").write_bytes(b"\x7fELF no program")
    assert fake.submit() == cli.USAGE_ERROR
    assert "sbatch cannot be started" in capsys.readouterr().err
    assert fake.records() == {}


BAD_SQUEUE_SCRIPTS = {
    "garbage": "printf '\\377\\001 no jobs here\\n'",
    "a failure": "echo 'slurm_load_jobs error: down' >&2; exit 1",
    "a failure without words": "exit 1",
    "no answer": "sleep 30",
    "far too much": "yes | head -c 17000000",
}


@pytest.mark.parametrize("body", BAD_SQUEUE_SCRIPTS.values(), ids=BAD_SQUEUE_SCRIPTS)
@pytest.mark.slow
def test_nothing_is_sent_while_it_is_not_known_which_jobs_there_are(
    fake,
    body,
    capsys,
    monkeypatch,
):
    assert fake.submit() == 0
    shorten_timeout(body, monkeypatch)
    (fake.folder / "queue-says").write_text(body)
    assert fake.submit() == cli.USAGE_ERROR
    assert "squeue" in capsys.readouterr().err
    assert fake.sbatch_calls() == 1


def test_banners_around_the_queue_are_no_jobs(fake):
    assert fake.submit() == 0
    (fake.folder / "queue-says").write_text(
        f"echo Welcome; echo 'CLUSTER: x'; cat {fake.folder}/queue; echo 1 job"
    )
    assert list(queue.query_records(fake.records()).values()) == ["pending"]


def test_a_job_without_a_number_is_looked_for_in_accounts_too(fake):
    fake.set_sbatch_script("exit 1")
    assert fake.submit() == cli.USAGE_ERROR
    ((folder, record),) = fake.records().items()
    accounts = fake.folder / "accounts"
    accounts.write_text("99|RUNNING|another\n")
    assert queue.query_records({folder: record}) == {folder: "may be queued"}
    lines = (f"101|NODE_FAIL|{record.name}", f"101|COMPLETED|{record.name}")
    accounts.write_text("\n".join(("Welcome", *lines)))
    assert queue.query_records({folder: record}) == {folder: "completed"}
    accounts.write_text(f"101_2|RUNNING|{record.name}\n101_1|FAILED|{record.name}\n")
    assert queue.query_records({folder: record}) == {folder: "running"}


@pytest.mark.slow
def test_no_two_jobs_have_one_name(fake):
    odd = "a,b ü.toml"
    Path("study.toml").rename(odd)
    for _ in range(3):
        assert fake.submit(study=odd) == 0
        (fake.folder / "queue").write_text("")
    asked = (fake.folder / "asked-sbatch").read_text().splitlines()
    names = {line.split()[1] for line in asked}
    assert len(names) == 3
    assert all(name.startswith("--job-name=a_b__-2-") for name in names)


def test_the_cluster_that_took_a_job_is_asked_for_it(fake, monkeypatch):
    fake.set_sbatch_script('queued; echo "$job;north"')
    assert fake.submit() == 0
    monkeypatch.setenv("SLURM_CLUSTERS", "south")
    queue.query_records(fake.records())
    assert fake.environment_of("squeue")["SLURM_CLUSTERS"] == "north"
    with pytest.raises(LaunchError):
        commands.run_command(["no-such-command"])


def test_a_record_that_is_no_record_is_named(fake, capsys):
    jobs = fake.results / "jobs"
    for content in (b"[", b"\xff", b"{}", b"[" * 100_000, b'{"job": "1 --x"}', None):
        place = jobs / "0001-2-ranks"
        place.mkdir(parents=True, exist_ok=True)
        path = place / "submitted.json"
        if content is None:
            path.unlink()
            os.mkfifo(path)
        else:
            path.write_bytes(content)
        assert fake.submit() == cli.USAGE_ERROR
        assert "submitted.json is not a valid job record" in capsys.readouterr().err
    assert fake.sbatch_calls() == 0


def test_folders_with_other_names_do_not_stop_a_submission(fake):
    for name in ("2024a-notes", "9" * 200 + "-x", "7-x", "notes", "12345678901-x"):
        (fake.results / "jobs" / name).mkdir(parents=True)
    assert fake.submit() == 0
    (folder,) = fake.records()
    assert folder.name == "0008-2-ranks"


# --- what the folder of a job needs ---

RESERVED_NAMES = (
    "trials.txt",
    "job.sh",
    "machine",
    "submitted.json",
    "STOP-7",
    "slurm-7.out",
)


@pytest.mark.parametrize(
    "name", [*RESERVED_NAMES, "study", "modules-7.txt", ".toml", "x.TOML"]
)
@pytest.mark.slow
def test_a_study_named_as_ours_is_kept_beside_what_the_job_needs(fake, name):
    Path("study.toml").rename(name)
    text = Path(name).read_text()
    assert fake.submit(study=f"./{name}") == 0
    (folder,) = Path("results").glob("*/jobs/*-ranks")
    script = (folder / "job.sh").read_text()
    (line,) = [line for line in script.splitlines() if " -m dsgd_bench run " in line]
    place = line.split('"$folder"/')[1].split()[0].strip("'")
    assert (folder / place).read_text() == text
    assert script.startswith("#!/bin/bash\n")
    listed = (folder / "trials.txt").read_text().splitlines()
    assert len(listed) == 3
    assert json.loads((folder / "submitted.json").read_text())["job"] == "101"
    assert (folder / "machine" / "machine.toml").read_text() == Path(
        "machine.toml"
    ).read_text()

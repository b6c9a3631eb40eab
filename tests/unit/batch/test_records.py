"""Records of submitted jobs."""

import os

from dsgd_bench import cli
from dsgd_bench.batch.slurm import commands


def test_record_survives_an_interrupted_submission(
    fake,
    monkeypatch,
    capsys,
):
    run_command = commands.run_command

    def interrupted(command, *arguments, **options):
        if command[0] == "sbatch":
            raise KeyboardInterrupt
        return run_command(command, *arguments, **options)

    with monkeypatch.context() as patch:
        patch.setattr(commands, "run_command", interrupted)
        assert fake.submit() == cli.INTERRUPTED
    assert fake.submit() == 0
    assert "3 in jobs that may be queued" in capsys.readouterr().out
    assert fake.sbatch_calls() == 0


def test_damaged_record_is_named_in_the_error(fake, capsys):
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


def test_unrelated_folders_do_not_block_submission(fake):
    for name in ("2024a-notes", "9" * 200 + "-x", "7-x", "notes", "12345678901-x"):
        (fake.results / "jobs" / name).mkdir(parents=True)
    assert fake.submit() == 0
    (folder,) = fake.records()
    assert folder.name == "0008-2-ranks"

"""`submit` warns of idle GPUs before it queues a job."""

import pytest

from dsgd_bench.arrays import cuda_environment
from dsgd_bench.batch.groups import Submission
from dsgd_bench.config import read_machine, read_study
from dsgd_bench.config.standard import benchmark_targets
from dsgd_bench.study.submission import submit

RANKS = "slurm.ranks_per_node = 4"


@pytest.mark.parametrize(
    ("gpus", "per_node", "remedies"),
    [(4, 4, []), (4, 2, [RANKS]), (4, 8, []), (0, 4, [])],
)
def test_submit_names_the_setting_that_wastes_gpus(
    gpus, per_node, remedies, tmp_path, monkeypatch
):
    monkeypatch.setattr(cuda_environment, "has_cupy", lambda: True)
    path = tmp_path / "machine.toml"
    path.write_text(
        "[slurm]\ntemplate = 'mpich.sbatch.j2'\ntime = '59'\n"
        f"gpus_per_node = {gpus}\nranks_per_node = {per_node}\n"
    )
    machine = read_machine(path)
    changes = "study.ranks=8", "algorithm.kind=adpsgd", "slowdown.kind=none"
    study = read_study("standard", ["benchmark.size=small", *changes])
    study = benchmark_targets.for_machine(study, machine)
    submission = Submission(study, (), machine, path, tmp_path)
    warnings = submit.check_sizes(submission)
    assert [text.rpartition(": set ")[2] for text in warnings] == remedies
    notes = submit.plan_submission(submission).notes
    assert any("set slurm.gpus_per_node" in note for note in notes) == (gpus == 0)

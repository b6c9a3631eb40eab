"""The number of ranks that can have a GPU of their own."""

import math
from types import SimpleNamespace

import pytest
from msgspec import structs

from dsgd_bench.config import read_machine
from dsgd_bench.study import size_fit
from dsgd_bench.study.size_fit import GpuLimit
from tests.support.paths import ROOT


@pytest.mark.parametrize(
    ("ranks", "per_node", "shares"), [(8, 4, False), (9, 4, True), (8, 5, True)]
)
def test_ranks_share_a_gpu_only_beyond_the_limit(ranks, per_node, shares):
    trial = SimpleNamespace(mpi_ranks=ranks, ranks_per_node=per_node)
    assert GpuLimit(per_node=4, ranks=8).is_exceeded_by(trial) == shares


def test_unequal_nodes_add_up_their_distinct_gpus():
    limit = size_fit.find_gpu_limit_in_job("aaaabb", "012001")
    assert (limit.per_node, limit.ranks) == (3, 5)


@pytest.mark.parametrize(("rank", "gpu"), [(0, "x"), (1, "x"), (2, "y"), (4, "x")])
def test_the_ranks_of_a_node_take_its_gpus_in_turn(rank, gpu, monkeypatch):
    monkeypatch.setattr(size_fit, "list_visible_gpus", lambda: ["x", "y"])
    fabric = SimpleNamespace(rank=rank, nodes=lambda: [*"ababa"], gather=lambda x: [x])
    assert size_fit.gather_gpus(fabric) == [gpu]


@pytest.mark.parametrize(("ranks_per_node", "ranks"), [(4, math.inf), (5, 4)])
def test_full_nodes_of_a_new_job_need_a_gpu_for_every_rank(ranks_per_node, ranks):
    machine = read_machine(ROOT / "jobs/slurm-gpu.toml")  # it requests 4 GPUs per node
    slurm = structs.replace(machine.slurm, ranks_per_node=ranks_per_node)
    machine = structs.replace(machine, slurm=slurm)
    limit = size_fit.find_gpu_limit(None, machine, is_new_job=True)
    assert (limit.per_node, limit.ranks) == (4, ranks)

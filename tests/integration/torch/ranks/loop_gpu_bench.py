"""Checks of ``bench loop --case gpu``; `loop_gpu` runs them."""

import io
from contextlib import redirect_stdout
from dataclasses import replace
from unittest import mock

import pytest
import torch

from dsgd_bench.errors import ConfigError, GpuError
from dsgd_bench.fabric.gpu.nccl_collectives import NcclCollectives
from dsgd_bench.pytorch.job import world
from dsgd_bench.tools.bench.loop import LoopOptions, benchmark_loop
from dsgd_bench.tools.bench.loop_gpus import VARIANTS
from dsgd_bench.tools.recommender.prediction.single_step import predict_step
from tests.integration.torch.ranks import gpus


def run_benchmark(arguments=""):
    """Return the rows that rank 0 has printed, by variant."""
    argv = f"--case gpu -m 64K --batch 2 -i 1 -x 0 {arguments}".split()
    options = replace(LoopOptions.from_argv(argv), predict=predict_step)
    with redirect_stdout(io.StringIO()) as output:
        benchmark_loop(world.connect(), options)
    text = world.connect().gather(output.getvalue())[0]
    names, *rows = map(str.split, text[text.index("Variant") :].splitlines())
    return {r[0]: dict(zip(names, r, strict=True)) for r in rows if r[0] != "FOM"}


def the_benchmark_compares_every_variant_with_ddp():
    rows = run_benchmark()
    assert list(rows) == ["plain", "ddp", *VARIANTS]
    for name in VARIANTS:
        assert rows[name]["Check"] == "ok"
        assert float(rows[name]["Predicted(ms)"]) > 0.9 * float(
            rows["plain"]["Step(ms)"]
        )
    assert rows["overlap"]["Transport"] == rows["diloco"]["Transport"] == "nccl"
    assert rows["adpsgd"]["Transport"] in ("ipc", "staged")


def the_benchmark_fails_if_ranks_do_not_average():
    with (
        mock.patch.object(NcclCollectives, "average"),
        pytest.raises(GpuError, match="allreduce differ"),
    ):
        run_benchmark("--variants allreduce")


def the_benchmark_needs_a_gpu_for_each_rank():
    for name, value, message in [
        ("is_available", False, "install a CUDA build"),
        ("device_count", 1, "lower -n"),
    ]:
        with (
            mock.patch.object(torch.cuda, name, return_value=value),
            pytest.raises(ConfigError, match=message),
        ):
            run_benchmark()
    gpus.select_device()

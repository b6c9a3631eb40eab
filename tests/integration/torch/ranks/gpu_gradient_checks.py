"""Checks of the standard benchmark's PyTorch gradients on emulated GPUs; see `gpus`."""

import tempfile
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from unittest.mock import patch

import numpy as np
import pytest
import torch

from dsgd_bench import arrays, problems
from dsgd_bench.arrays import cuda
from dsgd_bench.config import read_study
from dsgd_bench.errors import ConfigError
from dsgd_bench.host.cpu_contention import CpuMeter
from dsgd_bench.problems.pytorch import memory
from dsgd_bench.problems.pytorch.synthetic import SyntheticProblem
from dsgd_bench.pytorch import get_rank
from dsgd_bench.pytorch.job import world
from dsgd_bench.spec.trial import ProblemSpec
from dsgd_bench.study import loader
from dsgd_bench.trace.reader import open_trace
from dsgd_bench.trial import preparation
from dsgd_bench.trial.accumulation import Accumulator
from dsgd_bench.trial.batch_sizes import expected_batch_sizes
from dsgd_bench.trial.run import TrialRun
from dsgd_bench.trial.segments import Segment
from dsgd_bench.trial.standard import omission
from tests.integration.torch.ranks import gpus
from tests.support.emulated_cuda import cupy_modules, driver, torch_cuda
from tests.support.paths import ROOT
from tests.support.workloads import deep_workload
from tests.support.workloads.image_folders import write_image_folder

SMALL = "problem.shrink=32", "problem.batch=4", "study.budget.steps=2"
SMALL += "study.ranks=2", "benchmark.round_seconds=1000"


def trial_of(*changes, study="standard"):
    return read_study(study, (*SMALL, *changes)).trials[0]


def create_problem(precision, kind="synthetic", **settings):
    gpu = arrays.get_device("cuda", get_rank(), precision)
    spec = ProblemSpec(kind, settings=settings or {"shrink": 32})
    return problems.make(spec, 0, device=gpu)


def gradient_of(problem, batch=4, ready=None):
    x = problem.initial()
    g = np.zeros_like(x)
    problem.gradient(x, np.arange(batch), g, ready and (lambda part: ready(g, part)))
    return g


def run_trial(trial, **options):
    with (
        tempfile.TemporaryDirectory() as folder,
        closing(world.connect().partition(0)) as fabric,
    ):
        shared = Path(fabric.gather(folder)[0])
        assert TrialRun(trial, shared, "standard", "none", {}, **options)(fabric)
        trace = open_trace(shared / "trace.h5")
        fabric.barrier()
        return trace


def cached_bytes():
    return driver.cached_bytes(driver.get_device())


@contextmanager
def record_convolutions():
    """Yield each convolution's two layouts, its output type, and cuDNN's flags.

    Unlike cuDNN, the emulator does not pass channels-last on to the output.
    """
    calls, convolve, cudnn = [], torch.nn.functional.conv2d, torch.backends.cudnn

    def record(images, weight, *arguments):
        out = convolve(images, weight, *arguments)
        layouts = (
            each.is_contiguous(memory_format=torch.channels_last)
            for each in (images, weight)
        )
        calls.append((*layouts, out.dtype, cudnn.benchmark, cudnn.deterministic))
        return out

    with patch.object(torch.nn.functional, "conv2d", record):
        yield calls


@contextmanager
def without_bfloat16():
    with (
        patch.object(torch_cuda.PROPERTIES, "major", 7),
        patch.object(cupy_modules.Device, "compute_capability", "70"),
    ):
        yield


def micro_batches_are_averaged_before_they_are_ready():
    """The emulator fails if the sum races with the backward pass or the exchange."""
    problem = create_problem("tf32")
    expected = sum(arrays.to_host(gradient_of(problem, n)) for n in (2, 3, 4)) / 3
    x = problem.initial()
    g, reported = np.zeros_like(x), np.zeros_like(expected)

    def compute(index, x, out, ready):
        return problem.gradient(x, np.arange(2 + index), out, ready)

    def keep(part):
        reported[part] = arrays.to_host(g[part])

    Accumulator(problem, 3).gradient(compute, 0, x, g, keep)
    np.testing.assert_allclose(reported, expected, atol=1e-5 * abs(expected).max())
    for kind in "allreduce-bucketed", "osgp":
        run_trial(trial_of(f"algorithm.kind={kind}", "compute.accumulation=2"))


@patch.object(memory, "MIN_COPIED_ELEMENTS", 1)
def gradients_take_no_further_model():
    """Each of the equal layers is moved into the vector before the next one ends."""
    workload = f"{deep_workload.__file__}:make"
    problem = create_problem("float32", "torch", workload=workload)
    x = problem.initial()
    g = np.zeros_like(x)
    with gpus.measure() as usage:
        problem.gradient(x, np.arange(2), g)
    assert usage.peak_bytes < 2 * deep_workload.MODEL_BYTES / deep_workload.LAYERS


def problems_share_one_cache():
    """A second problem allocates its activations from the blocks of the first."""
    torch.cuda.empty_cache()
    gradient_of(create_problem("tf32"), 16)
    first = cached_bytes()
    gradient_of(create_problem("tf32"), 16)
    assert 0 < cached_bytes() < 1.2 * first


def a_trial_returns_the_cache_of_earlier_ones():
    """The blocks of an earlier trial fill the GPU, and CuPy cannot allocate them."""
    for study in "standard", "standard-1":
        trial = trial_of("algorithm.kind=sgp", "slowdown.kind=none", study=study)
        with ExitStack() as restore:
            restore.callback(driver.set_capacity, driver.capacity())
            driver.set_capacity(driver.live_bytes(driver.get_device()) + 2**25)
            with torch.cuda.stream(torch.cuda.Stream()):
                free = driver.free_bytes(driver.get_device()) + cached_bytes()
                torch.empty(free, dtype=torch.uint8, device="cuda")
            assert not driver.free_bytes(driver.get_device())
            run_trial(trial)


def the_memory_check_counts_activations():
    """A GPU with room for exactly the measured peak and the algorithm's vectors."""
    trial = trial_of("algorithm.kind=dasgd", "slowdown.kind=none", "problem.batch=16")
    gpu, index = arrays.get_device("cuda", get_rank(), "mixed"), driver.get_device()
    problem = problems.make(trial.problem, 0, device=gpu)
    gradient_of(problem, 16)
    with gpus.measure() as usage:
        gradient_of(problem, 16)
    vectors = omission.gpu_memory_needed(trial, 4 * problem.dimension)
    needed = driver.live_bytes(index) + usage.peak_bytes + vectors
    with ExitStack() as restore:
        restore.callback(driver.set_capacity, driver.capacity())
        driver.set_capacity(needed)
        omission.admit(world.connect(), trial, problem, gpu)
        driver.set_capacity(needed - vectors + 4 * problem.dimension)
        with pytest.raises(omission.OmittedError, match=r"memory: .* per GPU"):
            omission.admit(world.connect(), trial, problem, gpu)


@patch.object(memory, "MIN_COPIED_ELEMENTS", 100)
def parts_are_final_on_the_callbacks_stream():
    """Each part is copied by another stream, which follows the callback's."""
    side = cuda.SideStream()
    with tempfile.TemporaryDirectory() as folder:
        images = {"path": str(write_image_folder(Path(folder))), "width": 2, "side": 40}
        for problem in (
            create_problem("mixed"),
            create_problem("mixed", model="transformer", shrink=128),
            create_problem("float32", "images", **images),
            create_problem("float32", "torch", module="mlp"),
            create_problem("float32", "mlp", hidden=(8, 8)),
        ):
            copy, waits = np.zeros_like(problem.initial()), []

            def copy_part(g, part, copy=copy, waits=waits):
                side.follow()
                with side.current():
                    np.copyto(copy[part], g[part])
                waits.append(driver.synchronizations())

            g = gradient_of(problem, ready=copy_part)
            side.join()
            assert np.array_equal(copy.get(), g.get())
            assert g.get().any()
            assert len(waits) > 1
            assert waits[0] == waits[-1], "the host has waited during the pass"


def mixed_precision_sets_type_layout_and_flags():
    cudnn, problem = torch.backends.cudnn, create_problem("mixed")
    before = cudnn.benchmark, cudnn.deterministic
    problem.autotune_for([4])
    for batch in 4, 3:
        with record_convolutions() as calls:
            gradient_of(problem, batch)
        assert calls[0][0]
        assert {call[1:] for call in calls} == {
            (True, torch.bfloat16, batch == 4, False)
        }
        assert (cudnn.benchmark, cudnn.deterministic) == before
    assert problem.mixed_precision == "bfloat16, channels-last, cuDNN autotuning"
    with record_convolutions() as calls:
        gradient_of(create_problem("tf32"))
    assert calls[0] == (False, False, torch.float32, *before)


def channels_last_only_permutes_the_gradient():
    """Without autocast, both layouts give each parameter the same gradient."""
    with patch("dsgd_bench.problems.pytorch.synthetic.autocast_dtype", lambda _: None):
        plain, permuted = both = [create_problem(p) for p in ("float32", "mixed")]
        for problem in both:
            problem.dtype = np.dtype(np.float64)
        models = [problem.initial() for problem in both]
    permuted._network.module.load_state_dict(plain._network.module.state_dict())
    torch.cuda.synchronize()
    flat = [np.zeros_like(x) for x in models]
    for problem, x, g in zip(both, models, flat, strict=True):
        problem.gradient(x, np.arange(4), g)
    for a, b in zip(*(each._network.views.parameters for each in both), strict=True):
        torch.testing.assert_close(b.grad.cpu(), a.grad.cpu(), rtol=1e-6, atol=1e-6)
    first, second = (g.get() for g in flat)
    assert not np.allclose(first, second)
    np.testing.assert_allclose(np.sort(first), np.sort(second), rtol=1e-6, atol=1e-6)


def a_gpu_without_bfloat16_uses_float16():
    with without_bfloat16(), record_convolutions() as calls:
        problem = create_problem("mixed")
        assert np.isfinite(gradient_of(problem).get()).all()
        assert problem.mixed_precision.startswith("float16, ")
    assert {call[2] for call in calls} == {torch.float16}


def the_recipe_keeps_its_model_vector_in_mixed_precision():
    with tempfile.TemporaryDirectory() as folder:
        images = {"path": str(write_image_folder(Path(folder))), "width": 2, "side": 40}
        plain, mixed = (
            create_problem(each, "images", **images) for each in ("float32", "mixed")
        )
        mixed.autotune_for([4])
        with record_convolutions() as calls:
            g = gradient_of(mixed).get()
        expected = gradient_of(plain).get()
        with without_bfloat16(), pytest.raises(ConfigError, match="use float32"):
            create_problem("mixed", "images", **images)
    assert calls[0][0]
    assert {call[2:] for call in calls} == {(torch.bfloat16, True, False)}
    assert np.array_equal(mixed.initial().get(), plain.initial().get())
    assert np.linalg.norm(g - expected) < 0.2 * np.linalg.norm(expected)


def no_batch_size_is_autotuned_on_the_clock():
    trial = trial_of("algorithm.kind=allreduce-balanced", "study.budget.steps=4")
    compute_loss, run, tuned, tuned_before = (
        SyntheticProblem._loss,
        Segment.run,
        [],
        [],
    )

    def record_loss(problem, x, count):
        tuned.extend([count] * torch.backends.cudnn.benchmark)
        return compute_loss(problem, x, count)

    def record_start(*arguments):
        tuned_before.extend(tuned)
        return run(*arguments)

    with (
        patch.object(SyntheticProblem, "_loss", record_loss),
        patch.object(Segment, "run", record_start),
    ):
        run_trial(trial)
    expected = set(expected_batch_sizes(trial, get_rank(), problems.make_for(trial)))
    assert len(expected) > 1
    assert set(tuned) == set(tuned_before) == expected


def describe_state(problem):
    module, dataset = problem.module, problem._task.train.dataset
    buffers = [buffer.cpu().tolist() for buffer in module.buffers()]
    generators = module.generator.get_state().tolist(), dataset.generator.bit_generator
    return buffers, module.calls, generators[0], generators[1].state


def run_stateful_workload(changes):
    """Return this rank's state before and after the warm-up, and its batch sizes."""
    workload = f"{ROOT}/tests/support/workloads/stateful_workload.py:make"
    tables = {
        "study": {"ranks": 2, "budget": {"steps": 8}},
        "problem": {"kind": "torch", "workload": workload, "batch": 8},
        "algorithm": {"kind": "allreduce-balanced"},
    }
    (trial,) = loader.read_study(tables, changes).trials
    prepare, start_meter = preparation.prepare_workload, CpuMeter.start
    states, counts, built = [], [], []

    def record():
        states.append(describe_state(built[0]))
        counts.append(len(built[0].module.sizes))

    def record_before(runtime, *arguments):
        built.append(runtime.problem)
        record()
        return prepare(runtime, *arguments)

    with (
        patch.object(preparation, "prepare_workload", record_before),
        patch.object(CpuMeter, "start", lambda meter: (record(), start_meter(meter))),
    ):
        run_trial(trial)
    return states, built[0].module.sizes[slice(*counts)]


def the_warm_up_tries_every_batch_size_and_changes_nothing():
    straggler = {"slowdown.kind": "constant", "slowdown.ranks": [0]}
    group = {"algorithm.kind": "allreduce", "study.ranks_per_worker": 2}
    for changes, expected in (
        ({}, range(2, 15)),
        (straggler | {"slowdown.factor": 4, "compute.device": "cuda"}, range(2, 15)),
        (group | {"compute.accumulation": 3}, [8]),
    ):
        (before, after), sizes = run_stateful_workload(changes)
        assert before == after, changes
        assert set(sizes) == set(expected), (changes, sizes)


def ballast_changes_no_loss():
    workload = f"{ROOT}/configs/own/my_workload.py:make"
    tables = {
        "study": {"ranks": 2, "budget": {"steps": 3}},
        "problem": {"kind": "torch", "workload": workload, "points": 200},
        "algorithm": {"kind": "allreduce-bucketed"},
        "compute": {"mode": "emulated", "seconds": 0.001, "device": "cuda"},
    }
    for changes in (
        {"algorithm.communication_dtype": "bfloat16", "compute.accumulation": 2},
        {"algorithm.kind": "sgp", "optimizer.kind": "adamw"},
        {"study.ranks_per_worker": 2, "measure.evaluate_every": 0.5},
    ):
        study = loader.read_study(tables, changes | {"compute.parameters": [0, 5000]})
        traces = [run_trial(trial) for trial in study.trials]
        assert max(trace.model_bytes for trace in traces) == 20_000
        first, second = (trace["loss_of_mean"][-1] for trace in traces)
        assert first == pytest.approx(second, rel=1e-4)


if __name__ == "__main__":
    gpus.main(globals())

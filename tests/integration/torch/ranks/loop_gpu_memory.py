"""Checks of a training loop's peak GPU memory against `gpu_memory.peak_bytes`."""

from functools import partial
from unittest import mock

import torch

from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.pytorch import DistributedOptimizer, get_rank, get_world_size
from dsgd_bench.pytorch.gpu_memory import peak_bytes
from dsgd_bench.pytorch.settings import read_settings
from tests.integration.torch.ranks import gpus
from tests.support.emulated_cuda import runtime

LAYERS, WIDTH = 8, 128
PARAMETERS = LAYERS * WIDTH * (WIDTH + 1)

SLACK_BYTES = 1.5
"""Allowance per parameter for activations, and for temporaries of one layer's size."""

ADAMW_BYTES = 8
CLIPPED = {"max_grad_norm": 1e-6}


def train(kind, device="cuda", **options):
    """Train with every kind of pause, and return the final parameters."""
    torch.manual_seed(0)
    layers = [torch.nn.Linear(WIDTH, WIDTH) for _ in range(LAYERS)]
    model = torch.nn.Sequential(*layers).to(device)
    create = torch.optim.AdamW if takes_adamw(kind) else torch.optim.SGD
    inner = create(model.parameters(), lr=1e-3, fused=True)
    torch.manual_seed(get_rank())

    def take_steps():
        for _ in range(2):
            optimizer.zero_grad()
            model(torch.randn(1, WIDTH).to(device)).square().mean().backward()
            optimizer.step()

    with DistributedOptimizer(model, inner, kind, **options) as optimizer:
        if not optimizer.serves:
            take_steps()
            optimizer.load_state_dict(optimizer.state_dict())
            take_steps()
            optimizer.gather_state_dict()
            with optimizer.averaged():
                pass
    return torch.cat([each.detach().cpu().flatten() for each in model.parameters()])


def takes_adamw(kind):
    return ALGORITHMS[kind].optimizers == "any"


def frequent(kind):
    """Return settings with which an algorithm communicates within two steps."""
    return {"every": 2} if "every" in ALGORITHMS[kind].settings else {}


def measure(kind, transport="staged", **options):
    with gpus.measure() as usage:
        train(kind, transport=transport, steps_per_epoch=2, **frequent(kind) | options)
    return usage.peak_bytes / PARAMETERS + (0 if takes_adamw(kind) else ADAMW_BYTES)


def formula(kind, settings, **layout):
    algorithm, size = ALGORITHMS[kind], get_world_size()
    spec = read_settings(kind, None, frequent(kind) | settings, size).spec
    return peak_bytes(algorithm, algorithm.setup(spec.settings, size), **layout)


def check_row(kind, expected, settings=None, *, offloads=False, **options):
    settings = settings or {}
    assert formula(kind, settings, offloads=offloads) == expected
    options |= CLIPPED | settings
    counted = measure(kind, offload_outer_state=offloads, **options)
    print(f"{kind} with {options}: {counted:.2f} bytes per parameter")
    assert expected <= counted < expected + SLACK_BYTES, counted


@mock.patch("dsgd_bench.pytorch.runs.distributed.AVERAGING_FREE_VECTORS", 10**12)
@mock.patch("dsgd_bench.arrays.sixteen_bit.MIN_GPU_PIECE_ELEMENTS", 2**13)
def ipc_adds_what_the_manual_says():
    rows = ("adpsgd", {}, 4), ("dasgd", {"every": 1}, 0), ("dasgd", {"every": 2}, 4)
    rows += ("adpsgd", {"communication_dtype": "bfloat16"}, 6), ("sgp", {}, 8)
    rows += (("allreduce", {"collectives": "mpi"}, 4),)
    for kind, settings, added in rows:
        counted = measure(kind, "auto", **CLIPPED, **settings)
        print(f"{kind} with {settings} on one node: {counted:.2f} bytes per parameter")
        assert counted < formula(kind, {}) + added + SLACK_BYTES


def averaging_on_the_gpu_adds_what_the_manual_says():
    for kind, added in ("adpsgd", 4), ("sgp", 8), ("odsgd-colocated", 0):
        counted = measure(kind, "auto", **CLIPPED)
        print(f"{kind} on one node: {counted:.2f} bytes per parameter")
        assert counted < formula(kind, {}) + added + 16 + SLACK_BYTES


def dasgd_without_sum_buffers_loses_no_update():
    """With a constant gradient, each of Adam's updates is its learning rate."""
    model = torch.nn.Linear(WIDTH, WIDTH, bias=False).double()
    expected = model.weight.detach().zero_() - 6.0
    adam = torch.optim.Adam(model.cuda().parameters(), lr=1.0, eps=0.0)
    with DistributedOptimizer(model, adam, "dasgd") as optimizer:
        for step in range(6):
            model.weight.grad = torch.ones_like(model.weight)
            optimizer.step()
            if step == 2:
                optimizer.load_state_dict(optimizer.state_dict())
    torch.testing.assert_close(model.weight.detach().cpu(), expected)


def spared_vectors_change_no_result():
    for kind, options in [
        ("allreduce", {}),
        ("sgp", {}),
        ("odsgd-colocated", {"warmup": 0}),
        ("diloco", {"fragments": 2}),
        ("diloco", {"offload_outer_state": True}),
    ]:
        run = partial(train, kind, **frequent(kind), **options, max_grad_norm=0.01)
        torch.testing.assert_close(run(), run("cpu"), rtol=0, atol=1e-5)


def no_rank_allocates_on_the_gpu_of_the_server():
    with gpus.measure(1) as usage:
        train("asgd")
    assert get_rank() == 1 or usage.peak_bytes == 0


# The smallest temporary would be a quarter of this model; of a real one it is 1/64.
@mock.patch("dsgd_bench.arrays.sixteen_bit.MIN_GPU_PIECE_ELEMENTS", 2**13)
def sixteen_bits_need_no_further_vector():
    rows = {"allreduce": 20, "localsgd": 20, "adpsgd": 20, "sgp": 28, "dasgd": 28}
    for kind, expected in rows.items():
        check_row(kind, expected, {"communication_dtype": "bfloat16"})
    # Its send buffer and its upload buffer take 2 bytes each instead of 4.
    counted = measure("osgp", communication_dtype="bfloat16", **CLIPPED)
    assert counted < formula("osgp", {}) - 4 + SLACK_BYTES, counted


def check_pinned(expected, kind, **options):
    """Check the pinned bytes per parameter in a block, and that none outlast it."""
    counts, finish = [], DistributedOptimizer.finish

    def counting_finish(optimizer):
        counts.append(runtime.pinned_bytes() / PARAMETERS)
        finish(optimizer)

    with mock.patch.object(DistributedOptimizer, "finish", counting_finish):
        train(kind, **frequent(kind) | options)
    assert abs(counts[0] - expected) < 0.1, (kind, options, counts)
    assert runtime.pinned_bytes() == 0, (kind, options)


# These limits give this model as many chunks as a large one has.
@mock.patch("dsgd_bench.arrays.vectors.BLOCK_BYTES", 2**12)
@mock.patch("dsgd_bench.exchanges.sums.sum_receiver.CHUNK_UNIT", 64)
def pinned_memory_is_what_the_manual_says():
    rows = {"allreduce": 0, "localsgd": 0, "diloco": 0, "sgp": 8}
    for kind, expected in (rows | {"adpsgd": 4.5, "dasgd": 4.5}).items():
        check_pinned(expected, kind, transport="staged")
    check_pinned(8, "diloco", offload_outer_state=True)
    for kind in ("adpsgd", "dasgd", "sgp"):
        check_pinned(0, kind, transport="ipc")
    through_mpi = {"transport": "staged", "collectives": "mpi"}
    check_pinned(4, "allreduce", **through_mpi)
    check_pinned(2, "allreduce", communication_dtype="bfloat16", **through_mpi)


CHECKS = {
    "allreduce": partial(check_row, "allreduce", 20),
    "overlapped": partial(check_row, "allreduce", 20, overlap_backward=True),
    "localsgd": partial(check_row, "localsgd", 20),
    "adpsgd": partial(check_row, "adpsgd", 20),
    "adpsgd_shared": partial(check_row, "adpsgd-shared", 20),
    "sgp": partial(check_row, "sgp", 28),
    "osgp": partial(check_row, "osgp", 40),
    "odsgd_colocated": partial(check_row, "odsgd-colocated", 40, {"warmup": 0}),
    "dasgd": partial(check_row, "dasgd", 28),
    "diloco": partial(check_row, "diloco", 28),
    "diloco_offloaded": partial(check_row, "diloco", 20, offloads=True),
    "diloco_streaming": partial(check_row, "diloco", 32, {"tau": 1}),
}

if __name__ == "__main__":
    gpus.main(globals() | CHECKS)

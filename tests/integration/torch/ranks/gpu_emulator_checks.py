"""Checks that the emulated GPU follows CUDA's rules of ordering; see `gpus`."""

import gc

import numpy as np
import pytest
import torch

from dsgd_bench import arrays
from dsgd_bench.arrays import cuda, memory
from tests.integration.torch.ranks import gpus
from tests.support.emulated_cuda import driver


def ones():
    """Return a finished CuPy vector, and a tensor over its memory."""
    x = cuda.cupy.ones(8, np.float32)
    tensor = torch.from_dlpack(x)
    torch.cuda.synchronize()
    return x, tensor


def unordered_streams_race():
    (_, tensor), side = ones(), torch.cuda.Stream()
    orderings = {
        "nothing": lambda: None,
        "the other stream": torch.cuda.Stream().synchronize,
        "stream": side.synchronize,
        "event": lambda: side.record_event().synchronize(),
        "wait": lambda: torch.cuda.current_stream().wait_stream(side),
        "device": torch.cuda.synchronize,
    }
    for name, order in orderings.items():
        with torch.cuda.stream(side):
            tensor.add_(1)
        order()
        tensor.sum().item()
        assert bool(gpus.take_races()) == (name in ("nothing", "the other stream"))
        torch.cuda.synchronize()


def reads_and_disjoint_writes_do_not_race():
    _, tensor = ones()
    for part in tensor[:2], tensor[2:4]:
        with torch.cuda.stream(torch.cuda.Stream()):
            part.add_(tensor[4:].sum())


def only_the_default_streams_wait_for_each_other():
    x, tensor = ones()
    tensor.add_(1)
    arrays.axpy(1.0, x, x, arrays.Scratch(x))
    assert tensor.tolist() == [4] * 8
    assert not gpus.take_races()
    with torch.cuda.stream(torch.cuda.Stream()):
        tensor.sum()
    arrays.axpy(1.0, x, x, arrays.Scratch(x))
    (race,) = gpus.take_races()
    assert race == (
        "axpy writes on a per-thread default stream "
        "while aten::sum reads on a non-blocking stream"
    )


def a_second_view_of_an_output_is_copied():
    x, _ = ones()
    x[:4] += x[4:]
    assert gpus.count_overlapping_inputs() == 0
    np.add(x[:4], 1, out=x[:4])
    assert gpus.count_overlapping_inputs() == 1


def a_copy_reaches_the_host_only_when_awaited():
    x, tensor = ones()
    host = memory.empty_pinned_like(x)
    cuda.start_copy(x, host)
    assert np.isnan(host).all()
    cuda.finish()
    assert (host == 1).all()
    copy = tensor.to("cpu", non_blocking=True)
    assert np.isnan(copy.numpy()).all()
    torch.cuda.current_stream().synchronize()
    assert copy.tolist() == [1] * 8


def the_source_of_a_copy_must_not_change():
    x, _ = ones()
    host = memory.empty_pinned_like(x)
    host[:] = 2
    cuda.start_copy(host, x)
    host[:] = 3
    cuda.finish()
    assert gpus.take_races() == ["the host writes to the source of an unfinished copy"]


def the_source_of_a_staged_copy_may_change():
    (x, _), values = ones(), np.zeros(2, np.float32)
    for start in range(0, 8, 2):
        values += 1
        arrays.copy_from_host(values, x[start : start + 2])
    assert x.tolist() == [1, 1, 2, 2, 3, 3, 4, 4]


def memory_and_synchronizations_are_counted():
    with gpus.measure() as usage:
        x = cuda.cupy.zeros(1000, np.float64)
        for _ in range(3):
            torch.zeros(500, device="cuda").cpu()
        x[:10].reshape(2, 5).get()
    assert (usage.peak_bytes, usage.synchronizations) == (8000 + 2000, 4)


def freed_blocks_stay_reserved_for_their_stream():
    def allocate_on(stream, nbytes=4000):
        with torch.cuda.stream(stream):
            torch.empty(nbytes, dtype=torch.uint8, device="cuda")

    def free_bytes():
        return cuda.cupy.cuda.runtime.memGetInfo()[0]

    first, second, capacity = (
        torch.cuda.Stream(),
        torch.cuda.Stream(),
        driver.capacity(),
    )
    gc.collect()
    torch.cuda.empty_cache()
    driver.set_capacity(capacity - free_bytes() + 10_000)
    for stream, free in (first, 6000), (first, 6000), (second, 2000):
        allocate_on(stream)
        assert free_bytes() == free
    with pytest.raises(MemoryError):
        cuda.cupy.zeros(3000, np.uint8)
    allocate_on(first, 9000)  # PyTorch empties its cache rather than fail
    assert free_bytes() == 1000
    torch.cuda.empty_cache()
    assert free_bytes() == 10_000
    with pytest.raises(torch.cuda.OutOfMemoryError):
        allocate_on(first, 10_001)
    driver.set_capacity(capacity)


def bytes_on_the_bus_are_counted():
    x, tensor = ones()
    window = np.zeros(8, np.float32)
    mapped = memory.MappedHostMemory(window)
    with gpus.measure() as copies:
        cuda.copy(x.copy(), x)
        tensor.cpu().cuda()
        cuda.cupy.array(x.get())
        for host in memory.empty_pinned_like(x), np.empty_like(window), window:
            cuda.copy(x, host)
            cuda.copy(host, x)
    assert (copies.bus_bytes, copies.mapped_bytes) == (10 * x.nbytes, 0)
    with gpus.measure() as kernels:
        arrays.average(mapped.view, x)
        torch.from_dlpack(mapped.view).sum()
    assert kernels.bus_bytes == kernels.mapped_bytes == 2 * x.nbytes
    torch.cuda.synchronize()
    mapped.close()


def host_and_device_operands_do_not_mix():
    x, tensor = ones()
    with pytest.raises(RuntimeError, match="same device"):
        tensor + torch.ones(8)
    with pytest.raises(TypeError):
        x + np.ones(8)


if __name__ == "__main__":
    gpus.main(globals())

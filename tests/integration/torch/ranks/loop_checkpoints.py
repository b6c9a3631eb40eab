"""Checks of checkpoints on several ranks: settings, signals, memory and bad disks."""

import ctypes
import errno
import os
import re
import resource
import signal
import tempfile
import time
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from unittest import mock

import pytest
import torch
from torch.utils.data import DataLoader

from dsgd_bench.errors import ConfigError, LoopError
from dsgd_bench.pytorch import (
    DistributedOptimizer,
    get_rank,
    load_checkpoint,
    save_checkpoint,
)
from dsgd_bench.pytorch.checkpoints import files, storage, transfer
from dsgd_bench.pytorch.job import world
from tests.integration.torch.ranks import rank_checks
from tests.support.sweeps import sweep

RANK = get_rank()
M_MMAP_THRESHOLD = -3


def gather(value):
    return world.connect().gather(value)


@contextmanager
def shared_folder():
    with tempfile.TemporaryDirectory() as own:
        yield Path(gather(own)[0])
        gather(None)


def step(model, optimizer):
    optimizer.zero_grad()
    model(torch.randn(2, model[0].in_features)).square().mean().backward()
    optimizer.step()


def create(algorithm, width=6, layers=2, **settings):
    torch.manual_seed(0)
    linears = (torch.nn.Linear(width, width, bias=False) for _ in range(layers))
    model = torch.nn.Sequential(*linears)
    torch.manual_seed(RANK)
    adamw = torch.optim.AdamW(model.parameters())
    return model, DistributedOptimizer(model, adamw, algorithm, **settings)


def train(algorithm, state=None, **settings):
    model, optimizer = create(algorithm, **settings)
    if state is not None:
        optimizer.load_state_dict(state)
    with optimizer:
        for _ in range(4):
            step(model, optimizer)
        return optimizer.state_dict(), gather_everywhere(optimizer)


def gather_everywhere(optimizer):
    state = optimizer.gather_state_dict()
    return gather(state)[0]


def other_settings_are_right_or_refused():
    for algorithm, saved, changes, accepted in [
        ("diloco", {"every": 2}, [{"tau": 1}, {"fragments": 2}], {"every": 3}),
        ("diloco", {"every": 4, "tau": 1}, [{"every": 2}], {"outer_lr": 0.5}),
        ("overlap-localsgd", {"every": 4}, [{"every": 2}], {"alpha": 0.5}),
        ("powersgd", {"r": 1}, [{"r": 2}], {"buckets": 2}),
        ("choco", {}, [{"graph": "complete"}, {"codec": "fp16"}], {"gamma": 0.5}),
        ("localsgd", {"every": 4}, [], {"every": 3}),
    ]:
        for state in train(algorithm, **saved):
            for change in changes:
                optimizer = create(algorithm, **saved | change)[1]
                with pytest.raises(ConfigError, match=f"saved with {min(change)}="):
                    optimizer.load_state_dict(state)
        assert train(algorithm, state, **saved | accepted)[0]["steps"] == 8


def a_state_without_settings_repeats_no_outer_step():
    def without_settings(**settings):
        for state in train("diloco", **settings):
            yield {key: value for key, value in state.items() if key != "settings"}

    for saved in ({"every": 4}, {"every": 3, "tau": 1}, {"every": 8, "fragments": 2}):
        for state in without_settings(**saved):
            create("diloco", **saved)[1].load_state_dict(state)
            with pytest.raises(ConfigError, match="tau=2 would apply again"):
                create("diloco", **saved | {"tau": 2})[1].load_state_dict(state)
    for state in without_settings(every=3):  # a local step has hidden the outer one
        with mock.patch.object(world, "warn_once") as warn:
            create("diloco", every=3, tau=2)[1].load_state_dict(state)
        assert warn.called == (RANK == 0)


def a_signal_to_one_rank_leads_to_one_checkpoint():
    last = world.get_world_size() - 1
    for algorithm, settings, is_synchronous in [
        ("allreduce", {}, True),
        ("diloco", {"every": 30}, True),
        ("sgp", {}, True),
        ("odsgd", {"warmup": 1}, True),
        ("adpsgd", {}, False),
        ("dasgd", {}, False),
        ("osgp", {}, False),
        ("asgd", {}, False),
    ]:
        model, optimizer = create(algorithm, stop_signals="SIGTERM", **settings)
        state = None
        with optimizer:
            if optimizer.serves:
                os.kill(os.getpid(), signal.SIGTERM)
            while not (optimizer.serves or optimizer.should_stop):
                if (RANK, optimizer.steps) == (last, 2):
                    os.kill(os.getpid(), signal.SIGTERM)
                time.sleep(0.001 * RANK)
                step(model, optimizer)
            if not optimizer.serves:
                state = optimizer.gather_state_dict()
        assert signal.getsignal(signal.SIGTERM) is signal.SIG_DFL
        (saved,) = filter(None, gather(state))
        steps = [saved["ranks"][rank]["steps"] for rank in range(optimizer.workers)]
        assert len(set(steps)) == 1 or not is_synchronous, (algorithm, steps)
        create(algorithm, **settings)[1].load_state_dict(saved)


def watching_for_signals_makes_no_rank_wait():
    model, optimizer = create("diloco", every=30, stop_signals=["SIGUSR1"])
    with shared_folder() as folder, optimizer:
        step(model, optimizer)  # the first step compares the models
        while RANK and not (folder / "done").exists():
            time.sleep(0.01)
        for _ in range(5):
            step(model, optimizer)
            assert not optimizer.should_stop
        (folder / "done").touch()


def loader_processes_outlive_a_signal_from_outside():
    model, optimizer = create("allreduce", stop_signals=[signal.SIGTERM])
    with optimizer:
        batches = iter(DataLoader(range(50), num_workers=1))
        next(batches)
        (worker,) = batches._workers
        os.system(f"kill -TERM {worker.pid} {os.getpid()}")
        while not optimizer.should_stop:
            step(model, optimizer)
        assert len([next(batches) for _ in range(10)]) == 10
        worker.terminate()  # as at the end of a script
        worker.join(60)
        assert worker.exitcode == 0


def tensors_arrive_unchanged_and_equal_ones_are_shared():
    def value(rank):
        late = torch.zeros(transfer.CHUNK_BYTES // 2)
        late[-1] = rank
        strided = torch.arange(24.0).view(2, 3, 4).permute(2, 0, 1) + rank
        odd = [torch.tensor(1.0 + rank), torch.empty(0, 2), torch.tensor([True])]
        return [torch.ones(4096).bfloat16(), late, strided, *odd]

    with shared_folder() as folder, storage.on_disk(folder):
        values = transfer.collect(world.connect(), {RANK: value(RANK)}, 1)
    assert len(values) == world.get_world_size() * (RANK == 1)
    for rank, tensors in values.items():
        assert tensors[0] is values[0][0]
        torch.testing.assert_close(tensors, value(rank), rtol=0, atol=0)
        assert tensors[2].stride() == value(rank)[2].stride()


def peak_bytes(call):
    """Return the result of `call`, and the resident memory that it has added."""

    def read(key):
        return int(re.search(rf"{key}:\s*(\d+)", status.read_text())[1]) * 1024

    status = Path("/proc/self/status")
    status.with_name("clear_refs").write_text("5")
    before, result = read("VmRSS"), call()
    return result, read("VmHWM") - before


def distinct_bytes(state):
    leaves = torch.utils._pytree.tree_leaves(state)
    return sum({id(t): t.nbytes for t in leaves if torch.is_tensor(t)}.values())


def a_checkpoint_takes_little_memory():
    model_bytes = 16 * 4 * 512**2

    ctypes.CDLL(None).mallopt(M_MMAP_THRESHOLD, 2**16)  # freed tensors leave at once

    def save():
        with storage.on_disk(folder):
            save_checkpoint(optimizer.gather_state_dict(), folder / "state.pt")

    cases = [(name, {}) for name in ("allreduce", "adpsgd", "dasgd", "sgp", "diloco")]
    cases += [("diloco", {"every": 2, "tau": 1, "codec": "int4"})]
    for algorithm, settings in sweep(cases, 1):
        model, optimizer = create(algorithm, 512, 16, **settings)
        # Reading a late message maps shared pages that its sender has already filled.
        messages = optimizer.size - 1 if algorithm == "dasgd" else 0
        slack_bytes = 4 * 2**20 + messages * model_bytes
        with shared_folder() as folder, optimizer:
            step(model, optimizer)
            optimizer.gather_state_dict()  # an algorithm touches its vectors lazily
            step(model, optimizer)
            state, added = peak_bytes(optimizer.gather_state_dict)
            limit = model_bytes if RANK else 1.2 * distinct_bytes(state)
            assert added <= limit + slack_bytes, (algorithm, added, limit)
            del state
            if algorithm == "adpsgd":
                load = partial(optimizer.load_state_dict, optimizer.state_dict())
                assert peak_bytes(load)[1] <= model_bytes + slack_bytes
            step(model, optimizer)
            _, streamed = peak_bytes(save)
            print(
                f"{algorithm} {RANK}: {added / limit:.2f} {streamed / model_bytes:.2f}"
            )
            assert streamed <= model_bytes + slack_bytes, (algorithm, streamed)


@contextmanager
def files_limited_to(nbytes):
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (nbytes, limits[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)


def a_failed_write_leaves_the_earlier_checkpoint():
    with shared_folder() as folder:
        path = folder / str(RANK) / "state.pt"
        save_checkpoint({"x": torch.ones(3)}, path)
        error = pytest.raises(LoopError, match=r"cannot write .* free some space")
        with error, files_limited_to(2**14):
            save_checkpoint({"x": torch.zeros(2**14)}, path)
        assert list(path.parent.iterdir()) == [path]
        assert load_checkpoint(path)["x"].tolist() == [1, 1, 1]
        content = path.read_bytes()
        for damaged in (b"", content[:2], content[:100], content[:-30], b"text"):
            path.write_bytes(damaged)
            with pytest.raises(ConfigError, match="cut short or damaged"):
                load_checkpoint(path)


def gather_onto_a_full_disk():
    """Save as the adapters do, while the other ranks are still sending."""
    model, optimizer = create("adpsgd", 1024)
    folder = Path(tempfile.gettempdir())
    with optimizer:
        step(model, optimizer)
        full = OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        with (
            mock.patch.object(os, "posix_fallocate", side_effect=full, create=True),
            files.reporting_write_errors(folder),
            storage.on_disk(folder),
        ):
            optimizer.gather_state_dict()


if __name__ == "__main__":
    rank_checks.main(globals(), {"full-disk": gather_onto_a_full_disk})

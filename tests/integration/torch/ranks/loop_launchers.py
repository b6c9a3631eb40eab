"""Checks whose ``result:`` lines must not depend on the launcher; see `loop_launch`."""

import os
import signal
import zlib
from pathlib import Path

import torch
import torch.distributed as dist

from dsgd_bench.pytorch import (
    broadcast_value,
    get_local_rank,
    init_process_group,
)
from dsgd_bench.pytorch.job import world
from dsgd_bench.pytorch.torchrun import startup
from tests.integration.torch.ranks.loop_cases import (
    RANK,
    SIZE,
    SYNCHRONOUS,
    batch_loss,
    flat,
    gather,
    report,
    train,
)
from tests.integration.torch.ranks.loop_gathering import create

FOLDER_VARIABLE = "LOOP_CHECKPOINT_FOLDER"
"""Names a folder for the checkpoint; if it is set, the last rank dies once."""


def report_model(label, model):
    report(f"result: {label} {zlib.crc32(flat(model).tobytes()):08x}")


def process_group_has_the_ranks():
    init_process_group("gloo")
    init_process_group()
    total = torch.tensor(RANK + 1)
    dist.all_reduce(total)
    assert (dist.get_rank(), total) == (RANK, SIZE * (SIZE + 1) // 2)
    near = len(world.connect().near)
    expected = {"RANK": RANK, "WORLD_SIZE": SIZE, "LOCAL_WORLD_SIZE": near}
    for name, value in (expected | {"LOCAL_RANK": get_local_rank()}).items():
        assert os.environ[name] == str(value), name
    dist.TCPStore(os.environ["MASTER_ADDR"], int(os.environ["MASTER_PORT"]))
    report(f"result: {near} of {SIZE} ranks share memory")


def a_killed_rank_resumes():
    folder = os.environ.get(FOLDER_VARIABLE)
    path = Path(folder or "", "checkpoint.pt")
    model, optimizer = create("diloco", {"every": 3})
    if resumes := folder and path.exists():
        optimizer.load_state_dict(torch.load(path, weights_only=True))
        report(f"resumed at step {optimizer.steps}")
    with optimizer:
        if not resumes:
            train(model, optimizer, range(4))
            if (state := optimizer.gather_state_dict()) and folder:
                torch.save(state, path)
        train(model, optimizer, range(4, 7))
        if folder and not resumes and RANK == SIZE - 1:
            os.kill(os.getpid(), signal.SIGKILL)
        train(model, optimizer, range(7, 10))
    unbroken, optimizer = create("diloco", {"every": 3})
    with optimizer:
        train(unbroken, optimizer, range(10))
    assert (flat(model) == flat(unbroken)).all()
    report_model("resumed", model)


def synchronous_algorithms_train():
    for name, settings in SYNCHRONOUS[::5]:  # a launcher treats them all alike
        model, optimizer = create(name, settings)
        with optimizer:
            train(model, optimizer, range(7))
        report_model(name, model)


def adpsgd_trains_through_windows():
    """Only rank 0 steps on, so it can change the other models only one-sidedly."""
    model, optimizer = create("adpsgd", {"transport": "mpi"})
    with optimizer:
        before = batch_loss(model, 99, rank=0).item()
        train(model, optimizer, range(1))
        broadcast_value(None)
        train(model, optimizer, range(0 if RANK else 30 * SIZE))
    assert batch_loss(model, 99, rank=0).item() < before / 2
    assert any(gather(bool(optimizer.state_dict()["algorithm_model"]))[1:])


def pmi_servers_listen_on_no_port():
    (server,) = startup._servers
    descriptors = Path(f"/proc/{server.pid}/fd").iterdir()
    own = {str(path.readlink()) for path in descriptors}
    tables = Path("/proc/net").glob("tcp*")
    rows = [line.split() for path in tables for line in path.read_text().splitlines()]
    states = [row[3] for row in rows if f"socket:[{row[9]}]" in own]
    # Established, with torchrun's store. A table that changes repeats or omits rows.
    assert set(states) <= {"01"}

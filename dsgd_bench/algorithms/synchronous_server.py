"""The server of `ssgd` and `odsgd`, which applies the mean gradient of all workers."""

from typing import cast

from dsgd_bench.algorithms.base import PartUpdatingWorker, Worker
from dsgd_bench.algorithms.facts import Setup
from dsgd_bench.arrays import Array
from dsgd_bench.exchanges.servers.parameter_server import (
    ParameterServer,
    SynchronousParameterServer,
)
from dsgd_bench.exchanges.servers.pipelined_server import (
    RECEIVES_AHEAD,
    PipelinedParameterServer,
)


def create_server(
    worker: Worker, x: Array, servers: int, chunks: int
) -> ParameterServer:
    """Return the server, which sends each shard in `chunks` parts; collective."""
    fabric, state = worker.fabric, worker.state
    updater = cast(PartUpdatingWorker, worker)

    def update_chunk(shard: Array, mean: Array, part: slice) -> None:
        updater.update_part(shard[part], mean, part.start)

    def respond(shard: Array, mean: Array, _last: int) -> Array:
        if shard.size < x.size and worker.updates_parts:
            updater.update_part(shard, mean)
        else:
            worker.update(shard, mean)
        return shard

    if chunks == 1 or worker.size == 1:
        return SynchronousParameterServer(fabric, x, respond, servers, state)
    return PipelinedParameterServer(
        fabric, x, update_chunk, servers, state, chunks=chunks
    )


def server_vectors(setup: Setup) -> int:
    """Return the shards that a server holds for the gradients of further workers."""
    chunks: int = setup.settings.get("chunks", 1)
    if chunks > 1:
        return RECEIVES_AHEAD * setup.workers // chunks
    groups = max(1, setup.workers // max(setup.servers, 1))
    return -(-setup.workers // groups) - 1

"""RMA progress without a progress thread: a rank serves others in blocking calls."""

import numpy as np
import pytest

from dsgd_bench.fabric.base import Fabric
from dsgd_bench.fabric.virtual.fabric import World
from dsgd_bench.fabric.virtual.flow_network import create_interconnect
from dsgd_bench.spec.network import LinkSpec, NetworkSpec

NO_PROGRESS_NETWORK = NetworkSpec(
    far=LinkSpec(1e-5, rate=8e6), progress="none", model="flows"
)
ONE_SECOND_LENGTH = 125_000
"""Number of elements that take one second to transfer."""


@pytest.mark.parametrize("call", ["receive", "take", "send", "average"])
def test_a_rank_that_waits_for_a_long_transfer_answers_at_once(call):
    def work(fabric: Fabric) -> list[float]:
        words, messages, x = (
            fabric.words(1),
            fabric.messages(),
            np.zeros(ONE_SECOND_LENGTH),
        )
        helper, completed_at = fabric.helper(), []

        def read_remote_word() -> None:
            fabric.pause(0.5)
            words.read(0, 0)
            completed_at.append(fabric.now())

        if fabric.rank == 1:
            helper.start(read_remote_word)
        if call == "average":
            fabric.average(x)
        elif (fabric.rank == 0) == (call == "send"):
            messages.send(x, 1 - fabric.rank)
        elif call == "take":
            messages.take(x)
        else:
            messages.receive(x, 1 - fabric.rank)
        messages.close()
        helper.join()
        return completed_at

    assert World(2, create_interconnect(NO_PROGRESS_NETWORK, 2)).run(work)[
        1
    ] == pytest.approx([0.5], rel=0.01)


@pytest.mark.parametrize("seed", range(8))
def test_a_sum_comes_from_a_rank_that_enters_a_call_at_the_same_moment(seed):
    def work(fabric: Fabric) -> int | None:
        words, total = fabric.words(1), None
        fabric.pause(1.0)
        if fabric.rank == 1:
            poll = words.adding(7, 0, 0)
            fabric.pause(1.0)
            total = poll()
        fabric.barrier()
        return total

    assert World(2, create_interconnect(NO_PROGRESS_NETWORK, 2), seed).run(work)[1] == 7

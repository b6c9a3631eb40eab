"""Ring buffers reject edges on which the ranks disagree."""

import numpy as np
import pytest

from dsgd_bench.errors import FabricError
from dsgd_bench.exchanges.gossip.inbox import Inbox
from dsgd_bench.exchanges.gossip.latest_mailbox import LatestMailbox
from dsgd_bench.fabric.virtual.fabric import VirtualFabric, World


@pytest.mark.parametrize("kind", [Inbox, LatestMailbox])
def test_rejects_target_that_does_not_expect_sender(
    kind: type[Inbox | LatestMailbox],
) -> None:
    def work(fabric: VirtualFabric) -> None:
        targets = [1] if fabric.rank == 0 else []
        with kind(fabric, np.zeros(2), [], targets):
            pass

    with pytest.raises(FabricError, match="rank 0 sends to rank 1, which does not"):
        World(2).run(work)


def test_rejects_source_that_does_not_send() -> None:
    def work(fabric: VirtualFabric) -> None:
        sources = [1] if fabric.rank == 0 else []
        with Inbox(fabric, np.zeros(2), sources, []):
            pass

    with pytest.raises(FabricError, match="rank 0 expects messages from rank 1"):
        World(2).run(work)

"""Gossip averaging with a mixing matrix."""

import numpy as np
import pytest

from dsgd_bench import graphs
from dsgd_bench.exchanges.gossip.mixer import (
    MessageMixer,
    SharedMemoryMixer,
    create_mixer,
)
from dsgd_bench.fabric.virtual.fabric import AdversarialNetwork, World


@pytest.mark.parametrize(
    ("one_node", "mixer_class"), [(False, MessageMixer), (True, SharedMemoryMixer)]
)
def test_each_rank_averages_with_its_ring_neighbors(one_node, mixer_class):
    def work(fabric):
        x = np.full(1, 3.0 * fabric.rank)
        with create_mixer(fabric, x, graphs.make("ring", 4)) as mixer:
            assert isinstance(mixer, mixer_class)
            mixer.mix()
        return x.item()

    models = World(4, AdversarialNetwork(one_node=one_node)).run(work)
    assert models == pytest.approx([4, 3, 6, 5])

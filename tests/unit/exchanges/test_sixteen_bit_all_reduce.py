"""The 16-bit all-reduce of messages sums within a host before it uses the network."""

from contextlib import ExitStack

import numpy as np
import pytest

from dsgd_bench.exchanges.sixteen_bit.fabric import SixteenBitFabric
from dsgd_bench.fabric.virtual.fabric import VirtualFabric
from dsgd_bench.fabric.virtual.messages import VirtualMessages
from dsgd_bench.testing.ranks import VirtualRanks

VALUES = np.linspace(40_000, 50_000, 1203, dtype=np.float32)
"""A sum of two of them overflows in float16."""


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize(
    "hosts", ["aa", "abc", "aaaabbbb", "abcabc", "aaab", "aabbbcc"]
)
def test_each_host_sends_one_vector(monkeypatch, hosts, seed):
    between_hosts, send = [], VirtualMessages.send

    def count_and_send(channel, values, rank):
        if hosts[rank] != hosts[channel._fabric.rank]:
            between_hosts.append(values.nbytes)
        send(channel, values, rank)

    monkeypatch.setattr(VirtualFabric, "nodes", lambda _: list(hosts))
    monkeypatch.setattr(VirtualMessages, "send", count_and_send)

    def work(fabric):
        x = VALUES / (1 + fabric.rank / 4)
        delays = np.random.default_rng([seed, fabric.rank])
        first, *buckets = np.split(x, [100, 101, *range(200, 1200, 120)])
        with SixteenBitFabric(fabric, "float16", x) as wire, ExitStack() as stack:
            wire.average(first)
            for bucket in buckets:
                fabric.pause(delays.exponential(10.0 ** (seed - 5)))
                stack.enter_context(wire.averaging(bucket))
        return x

    first, *others = VirtualRanks().together(len(hosts), work, seed=seed)
    expected = VALUES * np.mean(1 / (1 + np.arange(len(hosts)) / 4))
    np.testing.assert_allclose(first, expected, rtol=3 * 2**-11)
    assert all(np.array_equal(first, other) for other in others)
    # as in a ring of N hosts, each of which sends 2 (N - 1) / N of the vector
    assert sum(between_hosts) == 2 * (len(set(hosts)) - 1) * 2 * VALUES.size

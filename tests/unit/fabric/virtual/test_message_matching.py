"""Matching of messages with posted receives."""

import numpy as np

from dsgd_bench.fabric.virtual.message_matching import (
    ANY_SOURCE,
    InFlightMessage,
    MatchingQueues,
    PostedReceive,
)


def message_from(source, announced_at=0.0):
    return InFlightMessage(source, 0, np.zeros(1), 8, announced_at)


def test_wildcard_receive_matches_earliest_announced_message():
    queues, late, early = MatchingQueues(), message_from(1, 2.0), message_from(2, 1.0)
    queues.put(late)
    queues.put(early)
    assert queues.post_receive(PostedReceive(ANY_SOURCE)) is early
    assert queues.sources() == [1]


def test_message_matches_first_posted_receive_that_accepts_its_source():
    queues = MatchingQueues()
    other, wildcard, specific = receives = [*map(PostedReceive, (2, ANY_SOURCE, 1))]
    for receive in receives:
        assert queues.post_receive(receive) is None
    matches = [queues.put(message_from(source)) for source in (1, 1, 1, 2)]
    assert matches == [wildcard, specific, None, other]

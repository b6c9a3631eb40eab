"""Plug-in graphs: conversion of adjacency lists, seeding and errors."""

import random

import pytest

from dsgd_bench.errors import ConfigError
from dsgd_bench.graphs.plugin import adapt_plugin


def test_sorts_and_deduplicates_out_neighbors():
    graph = adapt_plugin("custom", lambda size: [[2, 1, 1], [2], [0]])(3)
    assert graph.phases == (((1, 2), (2,), (0,)),)


def test_random_graph_is_the_same_in_every_call():
    def build(size):
        return ([(rank + random.randrange(1, size)) % size] for rank in range(size))

    make = adapt_plugin("custom", build)
    assert make(20) == make(20)


@pytest.mark.parametrize(
    ("targets", "message"),
    [
        ([[1]], "out-neighbors for each of 2 ranks"),
        ([[0], [0]], "gives rank 0"),
        ([[1], [2]], "gives rank 1"),
    ],
)
def test_rejects_invalid_adjacency_lists(targets, message):
    with pytest.raises(ConfigError, match=message):
        adapt_plugin("custom", lambda size: targets)(2)

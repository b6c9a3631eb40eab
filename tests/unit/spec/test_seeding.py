"""Seeding of the global random number generators."""

import random

from dsgd_bench.spec.seeding import seeded


def draw(*entropy):
    with seeded(*entropy):
        return random.random()


def test_draws_depend_on_the_seed_and_leave_the_state_unchanged():
    state = random.getstate()
    assert draw(1, 2) == draw(1, 2) != draw(2, 1)
    assert random.getstate() == state

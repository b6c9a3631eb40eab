"""Straggler injection: kinds of gradient slowdown and their per-rank schedules."""

from dsgd_bench.slowdowns.kinds import KINDS, SlowdownKind, kind_of
from dsgd_bench.slowdowns.schedule import Slowdown, slow_ranks

__all__ = ["KINDS", "Slowdown", "SlowdownKind", "kind_of", "slow_ranks"]

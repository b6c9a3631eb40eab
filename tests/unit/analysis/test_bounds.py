"""Lower bounds on the step time for known links: formulas and their report."""

import csv
from typing import Any

import numpy as np
import pytest

from dsgd_bench import report
from dsgd_bench.algorithms import ALGORITHMS
from dsgd_bench.analysis.metrics import step_time
from dsgd_bench.config import read_machine
from dsgd_bench.errors import ConfigError
from dsgd_bench.host.links import HostLinks
from dsgd_bench.report.figures import lower_bounds
from dsgd_bench.report.tables import lower_bounds as link_table
from dsgd_bench.report.tables.numbers import MISSING, TIMES
from dsgd_bench.spec.trial import (
    AlgorithmSpec,
    BudgetSpec,
    ComputeSpec,
    ProblemSpec,
    SlowdownSpec,
    Trial,
)
from dsgd_bench.trace.bounds import step_time_bound
from tests.support import synthetic

pytestmark = pytest.mark.usefixtures("few_figures")

MODEL_BYTES = 1000
"""Model size in bytes. A link of 8 M bit/s carries one model per second: B = M."""

HOSTS = ("a", "b", "c", "d")
EVEN = HostLinks(HOSTS, 8.0 * MODEL_BYTES, {})
UNEVEN = HostLinks(HOSTS, 8.0 * MODEL_BYTES, {"c": 0.8 * MODEL_BYTES})
"""The link of rank 2's host is ten times slower."""

THIRD = 1 / 3


def message_trial(kind, *, t=1.0, ranks=4, slowdown=None, mode="emulated", **settings):
    return Trial(
        ranks=ranks,
        algorithm=AlgorithmSpec(kind=kind, settings=settings),
        problem=ProblemSpec(kind="message"),
        compute=ComputeSpec(mode=mode, seconds=t),
        slowdown=slowdown or SlowdownSpec(),
        budget=BudgetSpec(seconds=1),
    )


def bound_seconds(kind, links=EVEN, **options):
    result = step_time_bound(message_trial(kind, **options), MODEL_BYTES, links)
    assert result is not None
    return result.seconds


EXPECTED_BOUNDS = [
    # four hosts, one model per second; the gradient time t is 1 s, then 1/3 s
    ("allreduce", {}, 1 + 1.5, THIRD + 1.5),
    ("allreduce-compressed", {}, 1 + 0.75, THIRD + 0.75),
    ("ef21", {}, 1 + 0.75, THIRD + 0.75),
    ("localsgd", {"every": 3}, 1 + 0.5, THIRD + 0.5),
    ("diloco", {"every": 3}, 1 + 0.5, THIRD + 0.5),
    ("diloco", {"every": 3, "tau": 1}, 1, 0.5),
    ("overlap-localsgd", {"every": 3}, 1, 0.5),
    ("dpsgd", {}, 2, 2),  # two neighbors on the ring
    ("dpsgd", {"graph": "complete"}, 3, 3),
    ("dpsgd-atc", {}, 3, THIRD + 2),
    ("noloco", {"every": 4}, 1 + 0.25, THIRD + 0.25),  # one peer
    ("choco", {}, 2, THIRD + 1),  # half of the bytes
    ("dsgt", {}, 5, THIRD + 4),
    ("qgm", {}, 3, THIRD + 2),
    ("sgp", {}, 2, THIRD + 1),  # one peer
    ("sgp", {"graph": "ring"}, 3, THIRD + 2),
    ("sgp-compressed", {}, 1 + 0.5, THIRD + 0.5),  # one peer, half of the bytes
    ("osgp", {}, 1, 1),
    ("osgp", {"tau": 2}, 1, 0.5),
    ("osgp", {"tau": 0}, 2, THIRD + 1),
    ("ssgd", {}, 1 + 4, THIRD + 4),  # three workers: three models out, one in
    ("ssgd", {"servers": 2}, 1 + 2, THIRD + 2),  # two workers, two servers
    ("odsgd", {}, 4, 4),
    ("asgd", {}, 3, 3),  # 1 + 2 alone; the server takes three models per round
    ("asgd", {"servers": 2}, 3, THIRD + 2),
    ("dcasgd", {}, 3, 3),
    ("async-localsgd", {"every": 4}, 1 + 2 / 4, THIRD + 2 / 4),  # alone; server: 3 / 4
    ("easgd", {}, 3, 3),
    ("easgd", {"every": 4}, (3 + 2) / 4, 0.75),
    ("eamsgd", {"every": 4}, (3 + 2) / 4, 0.75),
    ("adpsgd", {}, 2, 2),  # a replica is in two exchanges per gradient
    ("adpsgd-quantized", {}, 1 + 0.5, 1),  # half of the bytes
    ("adpsgd-overlapped", {}, 2, 2),
    ("adpsgd-delta", {}, 2, 2),
    ("acid", {}, 4, 4),
    ("adpsgd-waitfree", {}, 1, THIRD),
    ("swift", {}, 1, THIRD),
    ("dasgd", {}, 1, THIRD),
]


@pytest.mark.parametrize(("kind", "settings", "long", "short"), EXPECTED_BOUNDS)
def test_the_bound_is_what_one_finds_by_hand(kind, settings, long, short):
    assert bound_seconds(kind, t=1.0, **settings) == pytest.approx(long)
    assert bound_seconds(kind, t=THIRD, **settings) == pytest.approx(short)


def test_long_gradients_hide_what_lies_beside_them():
    for kind in ("dpsgd", "osgp", "odsgd", "adpsgd-overlapped", "easgd"):
        assert bound_seconds(kind, t=10.0) == pytest.approx(10.0), kind
    assert bound_seconds("adpsgd", t=10.0) == pytest.approx(11.0)
    assert bound_seconds("asgd", t=10.0) == pytest.approx(12.0)


@pytest.mark.parametrize(
    ("kind", "expected"),
    [
        ("allreduce", 1 + 15),
        ("dpsgd", 20),
        ("dpsgd-atc", 1 + 20),
        ("sgp", 1 + 10),
        ("osgp", 10),
        ("ssgd", 1 + 2 * 10),  # sends a gradient, receives a model
        ("odsgd", 2 * 10),
        ("asgd", 3 / (2 / 3 + 1 / 21)),  # two fast workers and one slow worker
        # two of three workers pick c for a third of their exchanges, which then average
        # 4 s; each exchange of c takes 10 s
        ("adpsgd-waitfree", 1),
        ("swift", 1),
        ("dasgd", 1),
    ],
)
def test_one_slow_link_holds_up_whom_the_rule_lets_wait_for_it(kind, expected):
    assert bound_seconds(kind, UNEVEN) == pytest.approx(expected)


def test_pairs_that_hold_a_slow_replica_keep_it_from_the_others():
    # Each exchange locks c's replica for 10 s, and a third of all exchanges involve it.
    # The other three workers thus complete at most 3 gradients in 10 s, and each
    # gradient of c itself would cost as much as three of theirs.
    assert bound_seconds("adpsgd", UNEVEN) == pytest.approx(4 / 0.3)
    assert (
        step_time_bound(message_trial("adpsgd-delta"), MODEL_BYTES, UNEVEN) is None
    ), "not derived"


def test_ranks_of_one_host_share_its_link_and_need_none_among_themselves():
    two = HostLinks(("a", "a", "b", "b"), 8.0 * MODEL_BYTES, {})
    # edges 1-2 and 3-0 of the ring 0-1-2-3 cross hosts, also in a ring all-reduce
    assert bound_seconds("dpsgd", two) == pytest.approx(2)
    assert bound_seconds("allreduce", two) == pytest.approx(1 + 1.5)
    assert bound_seconds("dpsgd", two, graph="complete") == pytest.approx(4)  # 2 to 2
    alone = HostLinks(("a",) * 4, 8.0 * MODEL_BYTES, {})
    assert bound_seconds("dpsgd-atc", alone) == pytest.approx(1)


def test_a_slow_worker_sets_the_pace_of_those_who_wait_for_it():
    slow = SlowdownSpec(kind="constant", ranks=(1,), factor=5.0)
    assert bound_seconds("allreduce", slowdown=slow) == pytest.approx(5 + 1.5)
    assert bound_seconds("dpsgd", slowdown=slow) == pytest.approx(5)
    # three workers at one gradient per second, and one at a gradient in 5 s
    assert bound_seconds("dasgd", slowdown=slow) == pytest.approx(4 / 3.2)


def test_there_is_no_bound_where_none_can_be_known():
    assert (
        step_time_bound(message_trial("allreduce", mode="measured"), MODEL_BYTES, EVEN)
        is None
    )
    assert step_time_bound(message_trial("allreduce", t=0.0), MODEL_BYTES, EVEN) is None
    assert step_time_bound(message_trial("allreduce"), 0, EVEN) is None, (
        "model of unknown size"
    )
    assert (
        step_time_bound(message_trial("allreduce", ranks=3), MODEL_BYTES, EVEN) is None
    ), "other hosts"
    assert (
        step_time_bound(message_trial("sgp", early_epochs=1.0), MODEL_BYTES, EVEN)
        is None
    )


def test_every_algorithm_of_ours_says_all_that_is_asked_of_it():
    """Otherwise the reports of the shipped studies would contain warnings."""
    assert not {name: each.unsaid for name, each in ALGORITHMS.items() if each.unsaid}


def test_the_bound_of_post_local_sgd_is_that_of_its_quicker_phase():
    assert bound_seconds("postlocal") == bound_seconds("localsgd")


def test_links_are_read_from_the_provenance_by_host():
    known = {"hosts": ["a", "b"], "links": {"rate": 2e8, "hosts": {"b": 2e7, "x": 1}}}
    result = HostLinks.of({"mpi": known})
    assert result is not None
    assert result.label == "200 Mbit/s, b 20 Mbit/s"
    assert result.uneven
    assert result.apart(2.5e6)[0, 1] == pytest.approx(1.0)  # 20 Mbit at 20 Mbit/s
    assert HostLinks.of({"hosts": ["a"], "links": {"rate": 0.0, "hosts": {}}}) is None
    assert HostLinks.of({"hosts": ["a"]}) is None


def test_a_machine_names_its_links_and_refuses_what_is_no_rate(tmp_path):
    path = tmp_path / "m.toml"
    path.write_text("[links]\nrate = 200e6\nhosts = { host3 = 20e6 }\n")
    links = read_machine(path).links
    assert (links.rate, links.hosts) == (200e6, {"host3": 20e6})
    for text in ("rate = 'fast'", "speed = 1.0", "hosts = { host3 = 0 }"):
        path.write_text(f"[links]\n{text}\n")
        with pytest.raises(ConfigError, match=r"links|speed"):
            read_machine(path)


# ------------------------------------------------------------------ measured

FAST_BANDWIDTH = 20.8e6
"""Bandwidth in bit/s at which one model of the toy cluster takes a millisecond."""


def linked_trace(kind, *, slow=None, noise=0.0, factor=1.0):
    trace = synthetic.make_trace(
        synthetic.make_trial(kind, factor=factor, target=None), noise=noise
    )
    hosts = {} if slow is None else {slow: FAST_BANDWIDTH / 10}
    trace.provenance |= {
        "hosts": ["n0", "n1", "n2", "n3"],
        "links": {"rate": FAST_BANDWIDTH, "hosts": hosts},
    }
    return trace


def test_time_per_step_is_that_of_the_steps_after_the_first():
    extra = (
        synthetic.TRANSFER_SECONDS + synthetic.UPDATE_SECONDS + synthetic.OTHER_SECONDS
    )
    trace = linked_trace("allreduce")
    trace.arrays["duration"][:, 0] += 1.0  # the first step takes an extra second
    trace.arrays["start"][:, 1:] += 1.0
    result = step_time.time_per_step(trace)
    assert result == pytest.approx(synthetic.COMPUTE_SECONDS + extra)


def test_time_per_step_of_free_workers_is_over_the_sum_of_their_rates():
    extra = (
        synthetic.TRANSFER_SECONDS + synthetic.UPDATE_SECONDS + synthetic.OTHER_SECONDS
    )
    result = step_time.time_per_step(linked_trace("adpsgd", factor=10))
    rates = 3 / (0.02 + extra) + 1 / (0.2 + extra)
    assert result == pytest.approx(4 / rates)


def test_bare_traffic_says_how_much_of_the_distance_is_the_network_s():
    trace = linked_trace("sgp")
    assert step_time.step_time_bounds(trace).reached is None
    line = trace.model_bytes * 8 / FAST_BANDWIDTH
    trace.provenance |= {"bare_traffic": {"form": "ring", "seconds": [1.25 * line] * 3}}
    result = step_time.step_time_bounds(trace)
    transfer = result.bound.seconds - synthetic.COMPUTE_SECONDS
    assert result.reached.seconds == pytest.approx(
        synthetic.COMPUTE_SECONDS + 1.25 * transfer
    )
    for other in (
        {"form": "gossip", "seconds": [1.0]},
        {"form": "ring", "seconds": []},
    ):
        trace.provenance |= {"bare_traffic": other}
        assert step_time.step_time_bounds(trace).reached is None


def test_a_run_of_too_few_steps_has_no_time_per_step():
    trace = linked_trace("allreduce")
    trace.arrays["start"][2, 3:] = np.nan
    assert step_time.time_per_step(trace) is None


@pytest.fixture(scope="module")
def link_studies(tmp_path_factory):
    home = tmp_path_factory.mktemp("results")
    for kind in ("allreduce", "adpsgd-waitfree"):
        trace = linked_trace(kind)
        if kind == "allreduce":  # 4/3 of the time of a four-rank ring on these links
            bare = {"form": "all-reduce", "seconds": [0.002]}
            trace.provenance |= {"bare_traffic": bare}
        synthetic.save(trace, home / "even" / "links")
        # twice the time, so half the throughput is retained
        synthetic.save(
            linked_trace(kind, slow="n2", noise=1.0), home / "slow" / "links"
        )
    return home / "even" / "links", home / "slow" / "links"


def table_rows(result):
    heads = [f"{column.name} {column.unit}".strip() for column in result.columns]
    return [dict(zip(heads, row, strict=True)) for row in result.cells]


@pytest.mark.slow
def test_the_report_sets_steps_beside_their_bounds(link_studies, tmp_path):
    result = report.write_report(*link_studies, out=tmp_path)
    assert [study.name for study in result.studies] == [
        "links in even",
        "links in slow",
    ]
    rows = table_rows(link_table.build_table(result.studies))
    assert [row["algorithm"] for row in rows] == ["allreduce", "adpsgd-waitfree"] * 2
    reduce, free, slow_reduce, slow_free = rows
    # t = 20 ms, a model takes 1 ms, or 10 on the slow link; a toy step takes 22 ms
    assert reduce["lower bound ms"] == "21.5"
    assert reduce[f"step {TIMES} bound"] == "1.02"
    assert reduce[f"step {TIMES} raw MPI"] == "1.00"  # 20 + 2 ms
    assert free[f"step {TIMES} raw MPI"] == MISSING
    assert reduce["lower bound formula"] == "t + 2(n-1)/n·M/B"
    assert slow_reduce["lower bound ms"] == "35.0"
    assert slow_reduce["step ms"] == "44.0"
    assert free["lower bound ms"] == slow_free["lower bound ms"] == "20.0"
    assert (free["throughput %"], slow_free["throughput %"]) == (MISSING, "50")
    assert slow_free["links and compute"].startswith("20.8 Mbit/s, n2 2.08 Mbit/s")
    names = {path.name for path in result.files}
    assert "bounds.png" in names
    for file in ("report.md", "report.html"):
        assert link_table.TITLE in (tmp_path / file).read_text()
    assert link_table.TITLE in result.terminal(columns=200)
    with (tmp_path / "summary.csv").open() as file:
        first = next(csv.DictReader(file))
    assert float(first["bound [s]"]) == pytest.approx(0.0215)
    assert float(first["time_per_step [s]"]) == pytest.approx(0.022)


def test_the_figure_has_a_panel_per_condition_and_a_mark_per_bound(link_studies):
    lines = link_table.configs_with_bounds(report.read_report(*link_studies).studies)
    drawn: Any = lower_bounds.plot_lower_bounds(lines)
    even, slow = drawn.axes
    assert [bar.get_width() for bar in even.patches] == pytest.approx([22, 22])
    assert [bar.get_width() for bar in slow.patches] == pytest.approx([44, 44])
    marks = [float(np.asarray(mark.get_xdata())[0]) for mark in slow.lines]
    assert marks == pytest.approx([35, 20])
    assert "n2 2.08 Mbit/s" in slow.get_title()


def test_a_study_on_unknown_links_says_nothing_of_bounds(tmp_path):
    folder = tmp_path / "smoke"
    synthetic.save(synthetic.make_trace(synthetic.make_trial()), folder)
    result = report.write_report(folder)
    assert "bounds.png" not in {path.name for path in result.files}
    assert link_table.TITLE not in (folder / "report.md").read_text()

"""Parameter server report: throughput, time shares, bytes, saturation and figure.

The toy server needs `SERVICE_SECONDS` seconds per gradient, and k servers need 1/k of
that each. They are therefore saturated from (COMPUTE + SERVE / k) / (SERVE / k) workers
on.
"""

import csv
from typing import Any

import numpy as np
import pytest

from dsgd_bench import report
from dsgd_bench.analysis.metrics import servers
from dsgd_bench.report.figures import servers as server_figure
from dsgd_bench.trace.variables import PER_STEP, VARIABLES
from tests.support import synthetic
from tests.support.synthetic import COMPUTE_SECONDS, MODEL_BYTES

pytestmark = pytest.mark.usefixtures("few_figures")

WORKERS = (1, 2, 4, 8)
SERVICE_SECONDS = 0.005
"""Service time per gradient in seconds, which is divided among the servers."""


def server_trace(kind="asgd", *, workers, servers=1, repeat=0):
    """Return a trace in which each server takes `SERVICE_SECONDS` / servers.

    A worker's step takes `COMPUTE_SECONDS` plus the service time. Once the servers are
    saturated, workers queue. The service time is half transfer and half update.
    """
    settings = {"servers": servers} if servers > 1 else {}
    ranks = workers + servers
    of = synthetic.make_trial(kind, ranks=ranks, repeat=repeat, settings=settings)
    service, seconds = SERVICE_SECONDS / servers, of.budget.seconds
    step = max(COMPUTE_SECONDS + service, workers * service)
    steps = np.array([int(seconds / step)] * workers)
    steps = np.append(steps, [steps.sum()] * servers)
    works = np.arange(ranks) < workers
    spans = {
        "compute": np.where(works, COMPUTE_SECONDS, 0.0),
        "waiting": np.where(works, step - COMPUTE_SECONDS, step / workers - service),
        "transfer": np.where(works, 0.0, service / 2),
        "update": np.where(works, 0.0, service / 2),
        "injected": np.zeros(ranks),
        "duration": np.where(works, step, step / workers),
        "bytes_in": np.where(works, MODEL_BYTES, MODEL_BYTES / servers),
        "bytes_out": np.where(works, MODEL_BYTES, MODEL_BYTES / servers),
    }
    trace = synthetic.make_trace(of)
    taken = np.arange(steps.max()) < steps[:, None]
    for name, (dimensions, _, _) in VARIABLES.items():
        if dimensions == PER_STEP:
            each = spans.get(name, np.full(ranks, np.nan))
            trace.arrays[name] = np.where(taken, each[:, None], np.nan)
    trace.arrays["serves"] = np.where(works, 0.0, 1.0)
    trace.arrays["steps_done"] = steps.astype(float)
    trace.arrays["elapsed"] = steps * spans["duration"]
    return trace


def load_of(*, workers, count=1, **settings):
    return servers.server_load(server_trace(workers=workers, servers=count, **settings))


def loads_by_workers(count, workers=WORKERS):
    return [load_of(workers=each, count=count) for each in workers]


def test_a_trial_without_servers_says_nothing_of_servers():
    assert (
        servers.server_load(synthetic.make_trace(synthetic.make_trial("adpsgd")))
        is None
    )


def test_a_trial_whose_servers_took_no_step_says_nothing():
    trace = server_trace(workers=2)
    trace.arrays["steps_done"][-1] = 0
    assert servers.server_load(trace) is None


@pytest.mark.parametrize("count", [1, 2])
@pytest.mark.parametrize("workers", WORKERS)
def test_shares_and_bytes_of_a_server_follow_from_its_work(workers, count):
    result = load_of(workers=workers, count=count)
    rate = min(
        workers / (COMPUTE_SECONDS + SERVICE_SECONDS / count), count / SERVICE_SECONDS
    )
    busy = rate * SERVICE_SECONDS / count
    # a run of 4 s ends within a step of 0.025 s or 8 x 0.005 s
    assert result.rate == pytest.approx(rate, rel=0.01)
    assert result.unhindered == pytest.approx(workers / COMPUTE_SECONDS)
    assert result.waiting == pytest.approx(1 - busy, abs=1e-9)
    assert result.transfer == pytest.approx(busy / 2)
    assert result.update == pytest.approx(busy / 2)
    assert result.other == pytest.approx(0, abs=1e-9)
    assert result.bytes_in == pytest.approx(rate * MODEL_BYTES / count, rel=0.01)
    assert result.bytes_out == result.bytes_in
    assert result.saturated == (busy > 0.9)


def test_two_servers_move_the_knee_to_twice_as_many_workers():
    # peak throughput is k / SERVE; an unhindered worker delivers 1 / COMPUTE
    assert servers.saturation_point(loads_by_workers(1)) == pytest.approx(
        COMPUTE_SECONDS / SERVICE_SECONDS, rel=0.01
    )
    more = (*WORKERS, 16)
    assert servers.saturation_point(loads_by_workers(2, more)) == pytest.approx(
        2 * COMPUTE_SECONDS / SERVICE_SECONDS, rel=0.01
    )


def test_there_is_no_knee_while_servers_have_time_to_spare():
    assert servers.saturation_point(loads_by_workers(1, (1, 2, 3))) is None


def test_repeats_become_their_median_and_points_are_in_order():
    loads = [load_of(workers=8), load_of(workers=2), load_of(workers=8, repeat=1)]
    loads += [load_of(workers=2, count=2), load_of(workers=2, kind="dcasgd")]
    result = servers.median_loads(loads)
    keys = [(point.algorithm, point.servers, point.workers) for point in result]
    expected = [("asgd", 1, 2), ("asgd", 1, 8), ("asgd", 2, 2), ("dcasgd", 1, 2)]
    assert keys == expected
    assert result[1] == loads[0], "equal repeats"


@pytest.fixture(scope="module")
def server_report(tmp_path_factory):
    folder = tmp_path_factory.mktemp("results") / "server"
    for count in (1, 2):
        for workers in WORKERS:
            synthetic.save(server_trace(workers=workers, servers=count), folder)
    return folder, report.write_report(folder)


@pytest.mark.slow
def test_the_report_has_the_figure_and_its_numbers(server_report):
    folder, result = server_report
    names = {path.relative_to(folder).as_posix() for path in result.files}
    assert {"servers.csv", "figures/server-servers.png"} <= names
    assert server_figure.CAPTION in (folder / "report.html").read_text().replace(
        "&#x27;", "'"
    )
    with (folder / "servers.csv").open() as file:
        rows = list(csv.DictReader(file))
    assert len(rows) == 2 * len(WORKERS)
    full = next(row for row in rows if (row["servers"], row["workers"]) == ("1", "8"))
    assert float(full["rate [1/s]"]) == pytest.approx(1 / SERVICE_SECONDS, rel=0.01)
    assert float(full["waiting [1]"]) == pytest.approx(0, abs=1e-9)
    assert full["study"] == "server"


def test_the_figure_has_a_line_per_number_of_servers_and_marks_the_knee():
    loads = loads_by_workers(1) + loads_by_workers(2, (*WORKERS, 16))
    drawn: Any = server_figure.plot_server_load(loads)
    rates, idle, flows = drawn.axes
    curves = [each for each in rates.lines if len(each.get_xdata()) >= len(WORKERS)]
    assert [list(each.get_xdata()) for each in curves] == [
        [1, 2, 4, 8],
        [1, 2, 4, 8, 16],
    ]
    knees = [each for each in rates.lines if len(each.get_xdata()) == 1]
    result = [float(np.asarray(each.get_xdata()).item()) for each in knees]
    assert result == pytest.approx(
        [COMPUTE_SECONDS / SERVICE_SECONDS, 2 * COMPUTE_SECONDS / SERVICE_SECONDS],
        rel=0.01,
    )
    (ideal,) = (each for each in rates.lines if each.get_linestyle() == "--")
    assert ideal.get_ydata()[1] / ideal.get_xdata()[1] == pytest.approx(
        1 / COMPUTE_SECONDS
    )
    # one server: 1, 2, 4 and 8 workers each use 1/25 of its time, up to saturation
    busy = [
        min(each * SERVICE_SECONDS / (COMPUTE_SECONDS + SERVICE_SECONDS), 1.0)
        for each in WORKERS
    ]
    shown = [100 * (1 - share) for share in busy]
    assert list(idle.lines[0].get_ydata()) == pytest.approx(shown, abs=1e-6)
    bytes_in = [share / SERVICE_SECONDS * MODEL_BYTES / 1e6 for share in busy]
    assert list(flows.lines[0].get_ydata()) == pytest.approx(bytes_in, rel=0.01)


def test_a_study_without_servers_has_no_such_figure(tmp_path):
    folder = tmp_path / "other"
    synthetic.save(synthetic.make_trace(synthetic.make_trial()), folder)
    names = [path.name for path in report.write_report(folder).files]
    assert "servers.csv" not in names
    assert not [name for name in names if name.endswith("-servers.png")]

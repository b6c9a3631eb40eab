"""The crossover of a scan, for a cluster whose step times follow from a formula."""

import pytest

from dsgd_bench.report.answer.crossover import find_scans
from dsgd_bench.report.answer.grid import list_columns
from tests.support.runs.known_runs import add_seeds, change, measured_row, with_settings
from tests.support.runs.report_verdicts import decide


def scan(settings, step_seconds, cost, fabric):
    """Return the record of a scan in which SGP needs `cost` times the samples.

    `settings` has each value's study keys, and `step_seconds` gives a step's time.
    """
    rows = []
    for value, keys in settings.items():
        for kind, epochs in ("sgp", cost), ("allreduce", 1.0):
            factor = keys.get("slowdown.factor", 1.0)
            runs = measured_row(
                kind, 1 / step_seconds(kind, value), epochs, factor=factor
            )
            runs = change(
                with_settings(runs, keys), "trial", config_id=f"{kind}{value}"
            )
            rows.append(add_seeds(change(runs, fabric=fabric), epochs))
    (found,) = find_scans(list_columns(decide(*rows)))
    return found.record()


@pytest.mark.parametrize("fabric", ["mpi", "virtual"])
@pytest.mark.parametrize(
    ("cost", "crossovers"),
    [(0.98, [[8e9, 16e9]]), (1.1, [[4e9, 8e9]]), (1.14, [[2e9, 4e9]]), (2.0, [])],
)
def test_a_rival_wins_on_the_links_where_it_saves_a_tenth(cost, crossovers, fabric):
    """SGP hides a transfer of 1 Gbit, and needs a gain of 1.1, or 1.13 on MPI."""
    rates = 1e9, 2e9, 4e9, 8e9, 16e9
    settings = {rate: {"network.inter_node.bandwidth": rate} for rate in rates}
    record = scan(
        settings, lambda kind, x: 1 if kind == "sgp" else 1 + 1e9 / x, cost, fabric
    )
    assert record["crossovers"] == crossovers
    speedups = {x["value"]: x["result"]["speedup"] for x in record["points"]}
    assert speedups == pytest.approx({x: (1 + 1e9 / x) / cost for x in rates})


@pytest.mark.parametrize(("cost", "crossover"), [(1.5, [1, 2]), (1.6, [2, 4])])
def test_a_rival_wins_from_the_straggler_that_outweighs_its_samples(cost, crossover):
    """With the factor 2, three ranks that never wait give a gain of 3.5 / 2."""

    def step_seconds(kind, factor):
        return 4 / (3 + 1 / factor) if kind == "sgp" else factor

    settings = {x: {"slowdown.factor": x} for x in (1.0, 2.0, 4.0, 8.0)}
    record = scan(settings, step_seconds, cost, "mpi")
    assert record["crossovers"] == [crossover]
    assert record["points"][0]["result"]["winner"] == "allreduce"

"""Names and units of the exported metrics."""

from dsgd_bench.report.export import metrics
from tests.support.runs.run_metrics import metrics_of


def test_run_metrics_have_unique_names():
    names = [metric.name for metric in metrics.RUN_METRICS]
    assert len(set(names)) == len(names)


def test_metric_has_the_same_unit_and_value_in_every_export():
    run = metrics_of("sgp")
    exported: dict[str, object] = {}
    for metric in (
        *metrics.RUN_METRICS,
        *metrics.MEDIAN_METRICS,
        *metrics.MAX_METRICS,
        *metrics.FOM_METRICS,
    ):
        entry = metric.unit, metric.of(run)
        assert exported.setdefault(metric.name, entry) == entry, metric.name

"""Flat records for CSV files and the Python API."""

from dsgd_bench.analysis.stats.medians import Estimate
from dsgd_bench.report.export.records import (
    FieldHeading,
    estimate_fields,
    records_to_csv,
)


def test_csv_has_units_in_the_header_and_empty_missing_values():
    name, time = FieldHeading("algorithm"), FieldHeading("time", "s")
    records = [{name: "dpsgd, ring", time: 1.5}, {name: "sgp", time: None}]
    assert records_to_csv(records) == 'algorithm,time [s]\n"dpsgd, ring",1.5\nsgp,\n'


def test_estimate_gives_four_fields_even_if_it_is_missing():
    fields = estimate_fields("time", "s", Estimate(2.0, 1.0, 3.0, 6, 0.95))
    assert {str(heading): value for heading, value in fields.items()} == {
        "time [s]": 2.0,
        "time_low [s]": 1.0,
        "time_high [s]": 3.0,
        "time_confidence [1]": 0.95,
    }
    assert estimate_fields("time", "s", None) == dict.fromkeys(fields)

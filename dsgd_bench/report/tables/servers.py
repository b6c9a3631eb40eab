"""CSV export of parameter server load, the data behind `server_figure`."""

from collections.abc import Mapping, Sequence

from dsgd_bench.analysis.metrics.servers import NUMBERS, Load, points
from dsgd_bench.report.export.records import Heading, Record, with_former_columns
from dsgd_bench.report.export.records import comma_separated as csv

UNITS = {
    "rate": "1/s",
    "unhindered": "1/s",
    "bytes_in": "byte/s",
    "bytes_out": "byte/s",
}
"""Units of `analysis.metrics.servers.NUMBERS`; other metrics are fractions."""


def records(loads: Sequence[Load]) -> list[Record]:
    """Return one record per configuration of a study."""
    return [
        {
            Heading("algorithm"): point.algorithm,
            Heading("servers"): point.servers,
            Heading("workers"): point.workers,
            **{
                Heading(name, UNITS.get(name, "1")): getattr(point, name)
                for name in NUMBERS
            },
        }
        for point in points(loads)
    ]


def comma_separated(studies: Mapping[str, Sequence[Load]]) -> str:
    """Return CSV text with one row per configuration; `studies` is keyed by name."""
    return csv(
        [
            with_former_columns({Heading("study"): study, **record})
            for study, loads in studies.items()
            for record in records(loads)
        ]
    )

"""Report generation: tables, figures, warnings and an HTML page from trial traces."""

from dsgd_bench.report.export.fom import sentinel
from dsgd_bench.report.report import Report, StudyStatus, read_report, write_report

__all__ = ["Report", "StudyStatus", "read_report", "sentinel", "write_report"]

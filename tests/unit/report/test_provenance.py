"""Flattening of provenance for comparison."""

from dsgd_bench.report import provenance
from dsgd_bench.report.warnings.checks import CHECKS
from tests.support.runs import synthetic


def test_omits_volatile_keys():
    bare = {"bare_traffic": {"form": "ring", "seconds": [0.1, 0.2]}}
    facts = provenance.flatten_provenance(synthetic.PROVENANCE | bare)
    assert facts["software.packages.numpy"] == "2.4.0"
    assert "time_utc" not in facts
    assert not any("bare_traffic" in name for name in facts)
    assert next(iter(CHECKS)) == "crashed"

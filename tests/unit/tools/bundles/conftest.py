"""Shared fixtures."""

import pytest

from dsgd_bench import report
from dsgd_bench.cli import dispatch
from dsgd_bench.tools.bundles import bundle
from tests.support.runs.bundle_files import STUDY
from tests.support.runs.fresh_bundle import NAME


@pytest.fixture(scope="module")
def fresh(tmp_path_factory):
    home = tmp_path_factory.mktemp("fresh")
    study, results = home / f"{NAME}.toml", home / "results"
    study.write_text(STUDY)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(report.report, "find_spec", lambda _: None)
        assert dispatch.main(["simulate", str(study), "--results", str(results)]) == 0
        bundle.create_bundle([results], home / "fresh.tar.gz")
    return home / "fresh.tar.gz"

"""The set-up that all tests of stored data share."""

import pytest


@pytest.fixture(autouse=True)
def _accept_installed_versions(monkeypatch):
    """Let a stored measurement count, although MPI has had new releases since."""
    monkeypatch.setattr("dsgd_bench.study.reuse.rule._compare_versions", lambda *_: "")

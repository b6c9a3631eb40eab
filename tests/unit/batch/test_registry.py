"""Dispatch of job state queries to the batch systems."""

from pathlib import Path
from types import SimpleNamespace

from dsgd_bench.batch import registry
from dsgd_bench.batch.records import JobRecord


def test_queries_only_the_system_that_has_each_job(monkeypatch):
    local = SimpleNamespace(states=lambda jobs: dict.fromkeys(jobs, "pending"))
    unavailable = SimpleNamespace()
    monkeypatch.setattr(registry, "SYSTEMS", {"slurm": unavailable, "local": local})
    record = JobRecord("7", "now", 1, 1, 1, "10", (), system="local")
    assert registry.query_states({Path("a"): record}) == {Path("a"): "pending"}

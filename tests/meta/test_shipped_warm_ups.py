"""Warm-ups in the shipped studies: they must end well before the target is reached."""

import tomllib

import pytest

import dsgd_bench as db
from dsgd_bench.config.shipped import studies


def odsgd_studies():
    """Yield the tables of every study with a target, reduced to OD-SGD."""
    for name, path in studies().items():
        tables = tomllib.loads(path.read_text())
        entries = tables["algorithm"]
        for entry in entries if isinstance(entries, list) else [entries]:
            if "odsgd" in entry["kind"] and "target" in tables.get("measure", {}):
                algorithm = entry | {"kind": "odsgd"}
                yield pytest.param(tables | {"algorithm": algorithm}, id=name)


@pytest.mark.slow
@pytest.mark.parametrize("tables", list(odsgd_studies()))
def test_odsgd_has_not_reached_the_target_after_twice_its_warm_up(tables, tmp_path):
    warmup = tables["algorithm"]["warmup"]  # the default is for long training
    if tables["problem"].get("data", "digits") not in ("digits", "generated"):
        assert warmup <= 20  # the data set would have to be downloaded
        return
    dropped = "slowdown", "failures", "exclude"
    study = {k: v for k, v in tables.items() if k not in dropped}
    budget = {"steps": max(2 * warmup, 1)}
    study["study"] = tables["study"] | {"budget": budget, "repeats": 1}
    study["compute"] = {"mode": "emulated", "seconds": 0.01}
    study["network"] = {"preset": "infiniband-100"}
    found = db.simulate(study, results=tmp_path, progress=False)
    sizes = found.report.studies[0].configs
    assert {size.group.first.target.seconds for size in sizes} == {None}

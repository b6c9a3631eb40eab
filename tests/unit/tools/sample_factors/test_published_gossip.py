"""Published runs as evidence for gossip, and rows that must stay apart."""

import pytest

from dsgd_bench.tools.sample_factors import published
from dsgd_bench.tools.sample_factors.evidence import Evidence
from dsgd_bench.tools.sample_factors.factor import Source, Unknown
from dsgd_bench.tools.sample_factors.regime import Regime


def look_up(kind, workers, period=1, files=(), **settings):
    regime = Regime(period, 1 / period, 0.0, 1.0)
    return Evidence(files).factor(kind, settings, workers, regime)


@pytest.mark.parametrize(
    ("kind", "most", "period"), [("noloco", 16, 50), ("sgp", 128, 1)]
)
def test_published_runs_count_first_and_only_within_their_workers(kind, most, period):
    few, many = look_up(kind, 8, period), look_up(kind, most, period)
    assert few.source is many.source is Source.PUBLISHED
    assert 1 < few.value < many.value < 3
    assert ("similar methods" in few.description) == (kind == "sgp")
    assert isinstance(look_up(kind, 2 * most, period), Unknown)


def test_fit_covers_the_diloco_runs_that_it_never_saw():
    runs = published.read_runs("long-runs.csv")
    runs = [r for r in runs if (r["algorithm"], r["optimizer"]) == ("diloco", "AdamW")]
    assert len(runs) == 9
    for run in runs:
        factor = look_up("diloco", int(run["workers"]), 30, every=30)
        assert factor.low < published.factor_of_run(run) < factor.high


def test_rows_of_different_batches_or_codecs_are_never_merged(tmp_path):
    path = tmp_path / "k.csv"
    path.write_text(
        "algorithm,workers,sample_factor,sample_factor_low,sample_factor_high,"
        "global_batch,settings\n"
        "dpsgd,8,1.1,1,1.2,32,\ndpsgd,8,2.5,2.4,2.6,4096,\n"
        'choco,8,1.2,1,1.3,32,"{""codec"": ""fp16""}"\n'
        'choco,8,1.9,1,2,32,"{""codec"": ""bfloat16""}"\n'
    )
    factor = look_up("dpsgd", 8, files=[path])
    assert (factor.value, factor.low, factor.high) == (2.5, 2.4, 2.6)
    assert "global batch 4,096" in factor.description
    assert "never combined" in " ".join(Evidence([path]).notes(8))
    assert look_up("choco", 8, files=[path], codec="fp16").value == 1.2

"""The options and the table of ``bench loop --case peers``."""

import pytest

from dsgd_bench.tools.bench.loop import LoopOptions
from dsgd_bench.tools.bench.loop_pairs import MODELS, PairResult, format_pairs


def test_ranks_and_size_default_by_case():
    cases = [], ["--case", "allreduce"], ["--case", "peers"]
    defaults = [(each.ranks, each.size) for each in map(LoopOptions.from_argv, cases)]
    assert defaults == [(0, 100 << 20), (2, 100 << 20), (4, 4 << 20)]


@pytest.mark.parametrize(
    ("argv", "message"),
    [
        ("--case gpu -m 1K", "increase --size"),
        ("-n 4", "-n is an option of the case peers"),
        ("--case wrapper --machine m.toml", "--machine is an option of the case peers"),
        ("--case peers -n 1", "needs at least 2 ranks"),
    ],
)
def test_rejects_options_that_the_case_cannot_use(argv, message, capsys):
    with pytest.raises(SystemExit):
        LoopOptions.from_argv(argv.split())
    assert message in capsys.readouterr().err


def test_buckets_range_from_the_whole_model_to_one_layer():
    assert MODELS["sleeping"].bucket_counts() == [1, 2, 4, 8, 16]


def test_row_names_the_best_configuration_and_the_ratio_of_medians():
    search = {"4MiB": 0.6, "2MiB": 0.3, "1MiB": 0.4}
    result = PairResult(search, [0.2, 0.1, 0.9], [0.5, 0.4, 0.1], 0.0)
    _, row, merit = format_pairs("large", {"fp16": result}, LoopOptions())
    assert row.split()[:6] == ["fp16", "200", "ddp-fp16", "2MiB", "400", "2.000"]
    assert merit == "FOM loop_peers_large_fp16_throughput 2 1"

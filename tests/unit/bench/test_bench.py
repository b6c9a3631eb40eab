"""The benchmarks' flags, sizes, tables and figures of merit; no MPI, no timing."""

import argparse
import json

import numpy as np
import pytest

from dsgd_bench.bench import codecs
from dsgd_bench.bench.averaging import AverageOptions, AverageTimings, format_results
from dsgd_bench.bench.kernel_cases import KernelCase
from dsgd_bench.bench.kernels import KernelOptions, KernelTimings
from dsgd_bench.bench.kernels import benchmark_kernels as time_kernels
from dsgd_bench.bench.options import parse_allocatable_size, parse_size_range
from dsgd_bench.bench.output import format_table
from dsgd_bench.bench.recording import (
    RecordingOptions,
    TimestampingLedger,
    benchmark_recording,
    compute_timer_errors,
)
from dsgd_bench.bench.simulator import SimulatorOptions, benchmark_simulator
from dsgd_bench.bench.steps import StepOptions, StepTimings
from dsgd_bench.bench.steps import format_results as report_steps
from dsgd_bench.exchanges.codecs import CODECS
from dsgd_bench.fabric.columns import TIME_CATEGORIES
from dsgd_bench.fabric.virtual.fabric import World
from dsgd_bench.fabric.virtual.network import AdversarialNetwork
from dsgd_bench.spec.argument_types import MIB, format_exact_size


@pytest.mark.parametrize(
    ("text", "nbytes"),
    [("1000", 1000), ("4M", 4 * MIB), ("256KiB", 262_144), ("1g", 1024 * MIB)],
)
def test_a_size_is_read_with_its_unit(text, nbytes):
    assert parse_allocatable_size(text) == nbytes


@pytest.mark.parametrize("text", ["", "0", "-4", "4X", "M", "8M:4M", "1:2:3"])
def test_what_is_no_size_is_refused(text):
    with pytest.raises(argparse.ArgumentTypeError):
        parse_size_range(text)


def test_a_range_of_sizes_doubles_and_ends_with_the_largest():
    assert parse_size_range("1K:5K") == (1024, 2048, 4096, 5120)
    assert parse_size_range("1K:4K") == (1024, 2048, 4096)
    assert parse_size_range("4M") == (4 * MIB,)


@pytest.mark.parametrize("nbytes", [1, 1000, 1024, 4 * MIB, 3 * 1024 * MIB])
def test_a_size_that_is_written_can_be_read_again(nbytes):
    assert parse_allocatable_size(format_exact_size(nbytes)) == nbytes


def test_options_are_read_as_those_of_the_osu_benchmarks():
    words = ["-i", "7", "-x", "2", "-m", "4K:8K", "-z", "99,50", "-f"]
    options = AverageOptions.from_argv(words)
    assert (options.iterations, options.warm_up) == (7, 2)
    assert options.sizes == (4096, 8192)
    assert options.percentiles == (99.0, 50.0)
    assert options.full
    assert options.argv == tuple(words)


def test_without_words_the_options_are_the_defaults():
    assert AverageOptions.from_argv([]) == AverageOptions()
    assert RecordingOptions.from_argv([]) == RecordingOptions()


@pytest.mark.parametrize(
    "words", [["-i", "0"], ["-x", "-1"], ["-m", "x"], ["-z", "101"]]
)
def test_wrong_options_end_the_program_with_status_2(words, capsys):
    with pytest.raises(SystemExit) as ended:
        AverageOptions.from_argv(words)
    assert ended.value.code == 2
    assert words[0] in capsys.readouterr().err


def test_a_table_has_as_many_columns_in_every_line():
    lines = format_table(
        [{"Size": "4", "Ratio": "1.2"}, {"Size": "400000", "Ratio": "1"}]
    )
    assert lines[0].startswith("# Size")
    assert [line.split() for line in lines[1:]] == [["4", "1.2"], ["400000", "1"]]
    assert len({len(line) for line in lines}) == 1


COMPARED = AverageTimings(
    nbytes=4 * MIB,
    scenario="alone",
    block=262_144,
    framework=[0.0011, 0.0012, 0.0013] * 5,
    raw=[0.0010] * 15,
    memcpy=0.0005,
    barrier=2e-6,
)


def figures(lines):
    words = [line.split() for line in lines if line.startswith("FOM ")]
    return {name: (float(value), unit) for _, name, value, unit in words}


def test_figures_of_merit_are_medians_and_their_ratio():
    found = figures(format_results([COMPARED], AverageOptions()))
    assert found["average_framework_4MiB_alone"] == (pytest.approx(1.2), "ms")
    assert found["average_bare_4MiB_alone"] == (pytest.approx(1.0), "ms")
    assert found["average_ratio_4MiB_alone"] == (pytest.approx(1.2), "1")


def test_time_beyond_the_bare_steps_is_taken_stretch_by_stretch():
    stepped = StepTimings("mine", [60e-6, 80e-6, 70e-6], raw=[40e-6, 50e-6, 45e-6])
    found = figures(report_steps([stepped], StepOptions()))
    # the differences are 20, 30 and 25 us
    assert found == {"step_beyond_bare_mine": (pytest.approx(25.0), "us")}


def test_the_last_line_is_the_command():
    options = AverageOptions.from_argv(["-i", "3", "-m", "4M"])
    lines = format_results([COMPARED], options)
    assert lines[-1] == "dsgd-bench bench average -i 3 -m 4M"


def test_percentiles_and_extremes_are_columns_when_asked_for():
    plain, *_ = format_results([COMPARED], AverageOptions())
    options = AverageOptions(percentiles=(99.0,), full=True)
    heading, *_ = format_results([COMPARED], options)
    for words in ("Framework P99", "Raw P99", "Framework Min", "Raw Samples"):
        assert words in heading
        assert words not in plain


def witnessed(spans, duration):
    """Return columns of three equal steps, and timestamps that match 1 s per step."""
    columns = {name: np.zeros(3) for name in TIME_CATEGORIES}
    columns["compute"] += spans
    columns["duration"] = np.full(3, duration)
    ends = np.arange(4.0)
    return columns, np.stack([ends - 1e-3, ends + 1e-3], axis=1)


def test_spans_that_fit_the_step_leave_no_gap():
    assert compute_timer_errors(*witnessed(0.9, 1.0)).max() == 0.0


def test_spans_booked_twice_show_as_a_gap():
    np.testing.assert_allclose(compute_timer_errors(*witnessed(1.1, 1.0)), 0.1)


@pytest.mark.parametrize(
    ("duration", "gap"), [(0.898, 0.1 / 0.898), (1.102, 0.1 / 1.102)]
)
def test_a_duration_that_the_stamps_deny_shows_as_a_gap(duration, gap):
    np.testing.assert_allclose(compute_timer_errors(*witnessed(0.5, duration)), gap)


def test_an_unrecorded_step_is_counted_but_leaves_no_row():
    clock = iter(np.arange(100.0))
    ledger = TimestampingLedger(lambda: next(clock), recorded=False)
    ledger.open()
    ledger.close_step(loss=0.0, samples=1)
    assert (ledger.steps, ledger.rows, len(ledger.stamps)) == (1, [], 2)


@pytest.mark.parametrize("ranks", [1, 2])
def test_recording_runs_in_virtual_time_and_costs_nothing_there(
    ranks, tmp_path, capsys
):
    options = RecordingOptions(
        iterations=2, warm_up=0, steps=10, folder=tmp_path, argv=("-i", "2")
    )
    World(ranks).run(lambda fabric: benchmark_recording(fabric, options))
    lines = capsys.readouterr().out.splitlines()
    found = figures(lines)
    assert abs(found["recording_share"][0]) < 0.01
    assert found["span_gap"][0] < 1e-6
    assert lines[0].startswith("# dsgd-bench recording")
    assert lines[-1] == "dsgd-bench bench recording -i 2"
    assert not list(tmp_path.iterdir()), "the shards are temporary"


def test_kernels_are_timed_beside_their_naive_forms(tmp_path, capsys, monkeypatch):
    monkeypatch.setattr("dsgd_bench.bench.kernels.SAMPLE_SECONDS", 0.0)
    monkeypatch.setattr("dsgd_bench.bench.kernels.MATRIX_ORDER", {"cpu": 16})
    words = ["-m", "1M", "-i", "2", "-x", "0", "--json", str(tmp_path / "out.json")]
    options = KernelOptions.from_argv(words)
    World(1).run(lambda fabric: time_kernels(fabric, options))
    lines = capsys.readouterr().out.splitlines()
    assert lines[0].startswith("# dsgd-bench kernels")
    assert lines[-1] == " ".join(["dsgd-bench bench kernels", *words])
    found = figures(lines)
    assert found["kernel_share_update_1MiB"][1] == "%"
    written = json.loads((tmp_path / "out.json").read_text())
    assert written["provenance"]["host"]
    rows = {row["kernel"]: row for row in written["rows"]}
    assert len(rows["update"]["seconds"]) == 2
    # the blocks of `Scratch` are preallocated; views and iterators are small
    for name, row in rows.items():
        if row["size"] and name != "cross-entropy, both ways":  # allocates per sample
            assert row["temporary_bytes"] < 0.1 * 1024**2, name
            assert row["naive_temporary_bytes"] > 0.2 * 1024**2, name


def test_a_share_of_the_floor_is_the_bound_over_the_time():
    case = KernelCase("update", lambda: None, lambda: None, nbytes=500)
    found = KernelTimings(case, "100", [4.0], [9.0], [1.0], 200, 0, 0)
    # a copy moves 200 bytes/s, so 500 bytes need 2.5 s; the measured time is 4 s
    assert found.roofline_fraction == 2.5 / 4.0


def test_every_codec_is_timed_beside_a_copy(capsys):
    words = ["-m", "64K:128K", "-i", "3", "-x", "0", "-z", "90"]
    options = codecs.CodecOptions.from_argv(words)
    World(1).run(lambda fabric: codecs.benchmark_codecs(fabric, options))
    lines = capsys.readouterr().out.splitlines()
    assert lines[0].startswith("# dsgd-bench codecs")
    assert lines[-1] == " ".join(["dsgd-bench bench codecs", *words])
    found = figures(lines)
    assert found.keys() == {
        f"{way}_share_{name}_{size}"
        for way in ("encode", "decode")
        for name in (*CODECS, "top_sparse")
        for size in ("64KiB", "128KiB")
    }
    assert all(share > 0 and unit == "%" for share, unit in found.values())


def test_on_several_ranks_every_codec_is_timed_beside_the_plain_mean(capsys):
    words = ["-n", "3", "-m", "64K", "-i", "2", "-x", "0"]
    options = codecs.CodecOptions.from_argv(words)
    World(3, AdversarialNetwork(latency=1e-6, bandwidth=1e6)).run(
        lambda fabric: codecs.benchmark_codecs(fabric, options)
    )
    lines = capsys.readouterr().out.splitlines()
    assert lines[-1] == " ".join(["dsgd-bench bench codecs", *words])
    found = figures(lines)
    assert found.keys() == {f"mean_times_faster_{name}_64KiB" for name in CODECS}
    # at 1 MB/s, only the message size matters
    whole, halved, bits = (
        found[f"mean_times_faster_{name}_64KiB"][0]
        for name in ("whole", "bfloat16", "sign")
    )
    assert halved == pytest.approx(2 * whole, rel=0.01)
    assert bits == pytest.approx(32 * whole, rel=0.05)


def test_a_codec_is_as_fast_as_the_vector_is_long_however_little_is_written():
    one = codecs.CodecTimings(
        "sign", 4 * MIB, MIB // 8, [4e-3] * 3, [2e-3] * 3, [1e-3] * 3
    )
    heading, row, *lines = codecs.format_results([one], codecs.CodecOptions())
    cells = dict(zip(heading.removeprefix("# ").split(), row.split(), strict=True))
    assert cells["Encoded(%)"] == "3.12"
    assert [cells[f"{way}(GB/s)"] for way in ("Copy", "Encode", "Decode")] == [
        "4.194", "1.049", "2.097",
    ]  # fmt: skip
    assert figures(lines)["encode_share_sign_4MiB"] == (25.0, "%")
    assert figures(lines)["decode_share_sign_4MiB"] == (50.0, "%")


@pytest.mark.slow
def test_the_simulator_is_timed_with_models_and_without(
    capsys: pytest.CaptureFixture[str],
) -> None:
    words = ["-n", "2,5", "--steps", "3", "--dimension", "10", "-i", "2"]
    words += ["--digits", "3"]
    options = SimulatorOptions.from_argv(words)
    World(1).run(lambda fabric: benchmark_simulator(fabric, options))
    lines = capsys.readouterr().out.splitlines()
    assert lines[0] == "# dsgd-bench simulator: throughput and memory use"
    rows = [line.split() for line in lines if line[0].isdigit()]
    assert [row[0] for row in rows] == ["2", "5"]
    assert all(float(cell) > 0 for row in rows for cell in row)
    figures = dict(line.split()[1:3] for line in lines if line.startswith("FOM "))
    assert float(figures["worker_steps_5"]) == pytest.approx(
        float(rows[1][1]), rel=0.01
    )
    assert float(figures["worker_steps_over_bare_5"]) > 0
    assert float(figures["timing_only_over_bare_5"]) > 0
    assert float(figures["worker_steps_digits_3"]) > 0
    assert float(figures["peak_memory_5"]) >= float(figures["peak_memory_2"]) > 0
    assert lines[-1] == "dsgd-bench bench simulator " + " ".join(words)

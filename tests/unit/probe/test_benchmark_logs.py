"""Parsing of nccl-tests and OSU logs."""

import re

import pytest

from dsgd_bench.errors import ConfigError
from dsgd_bench.probe.benchmark_logs import read_log
from tests.support.benchmark_logs import NCCL_SIZES, OSU_SIZES, nccl_log, osu_log

NOISE = "gpu00:700:700 [0] NCCL INFO Channel 00/02 :\n 0 1 2 3\nsrun: Job step created"
NCCL, OLD, OSU = nccl_log(), nccl_log(old=True), osu_log("Latency")


@pytest.fixture
def read(tmp_path):
    def read_text(text):
        (tmp_path / "log").write_bytes(text.encode())
        return read_log(tmp_path / "log")

    return read_text


@pytest.mark.parametrize("prefix", ["", " 0: ", "[1,0]<stdout>:", "[0] "])
@pytest.mark.parametrize("text", [NCCL, OLD, NCCL.replace("      0", "    N/A")])
def test_reads_nccl_layouts_among_other_output(read, text, prefix):
    lines = text.replace("\n", f"\n{NOISE}\n").splitlines()
    log = read("".join(f"{prefix}{line}\r\n" for line in lines))
    (run,) = log.runs
    assert (run.ranks, run.nodes, log.notes) == (8, 2, [])
    expected = {size: 30e-6 + size / 100e9 for size in NCCL_SIZES}
    assert dict(run.points) == pytest.approx(expected, rel=1e-3)


def test_reads_several_runs_and_notes_the_skipped_parts(read):
    broken = OLD.replace("     sum    ", "     sum[warn] epoll failed\n", 1)
    other = NCCL.replace("all_reduce", "alltoall")
    log = read(broken + other + osu_log("Bandwidth") + nccl_log(1) + OSU + NOISE)
    programs = [(run.program, run.ranks, len(run.points)) for run in log.runs]
    assert programs == [
        ("all_reduce_perf", 8, len(NCCL_SIZES) - 1),
        ("osu_bw", 0, len(OSU_SIZES)),
        ("all_reduce_perf", 4, len(NCCL_SIZES)),
        ("osu_latency", 0, len(OSU_SIZES)),
    ]
    assert log.runs[1].points[-1] == pytest.approx(log.runs[3].points[-1], rel=1e-3)
    assert "broken" in log.notes[0]
    assert "alltoall_perf" in log.notes[1]


@pytest.mark.parametrize("prefix", ["", "[1,0]<stdout>:", "[0] "])
@pytest.mark.parametrize("host", ["gpu00", "10e4f2"])
@pytest.mark.parametrize("text", [NCCL, OLD], ids=["new", "old"])
def test_joins_rows_that_debug_messages_split(read, text, host, prefix):
    message = f"{host}:700:700 [0] NCCL INFO 8 Bytes -> Algo 1 proto 2 time 9.5\n"
    result = r"(?= +\d+\.\d\d +\d+\.\d\d +\d+\.\d\d )"
    split, count = re.subn(rf"(?<=\S){result}", prefix + message * 2, text)
    assert count == 2 * len(NCCL_SIZES)
    lines = (message + split).splitlines()
    log = read("".join(f"{prefix}{line}\n" for line in lines))
    assert (log.runs[0].points, log.notes) == (read(text).runs[0].points, [])


@pytest.mark.parametrize(
    ("names", "cells"),
    [("timestamp", "2025-01-02 03:04:05"), ("algo proto nchannels", "RING LL 32")],
)
def test_ignores_additional_columns(read, names, cells):
    text = NCCL.replace("#wrong\n", f"#wrong {names}\n")
    text = text.replace("      0\n", f"      0 {cells}\n")
    assert read(text).runs[0].points == read(NCCL).runs[0].points


def test_reads_a_log_with_megabytes_of_debug_output(read):
    message = f"gpu00:700:700 [0] NCCL INFO Trees {'1/-1/-1->0->-1' * 70}\n"
    (run,) = read(NCCL.replace("#\n", "#\n" + message * 1200, 1)).runs
    assert len(run.points) == len(NCCL_SIZES)


def test_a_run_may_start_at_its_list_of_devices(read):
    other = nccl_log(4, 4)
    log = read(NCCL + other[other.index("# Using devices") :])
    assert [(run.ranks, run.nodes) for run in log.runs] == [(8, 2), (16, 4)]


ERRORS = {
    "no footer": (NCCL[: NCCL.index("# Out")], "truncated"),
    "header only": (NCCL[:100], "truncated"),
    "cut before another run": (NCCL[:1500] + "\n" + NCCL, "line 1: .* truncated"),
    "cut number": (OSU[:-3], "truncated"),
    "no rows": ("# OSU MPI Latency Test v7.5\n", "truncated"),
    "wrong": (NCCL.replace("0.00      0", "0.00      3", 1), "wrong results at 8 "),
    "failed": (OLD.replace("0 OK", "2 FAILED"), "wrong results"),
    "validation": (OSU[:-1] + " Fail\n", "failed its validation"),
    "named": (NCCL.replace("all_reduce", "all_gather"), "all_gather_perf, not"),
    "no reduction": (OLD.replace("sum", "none"), "not an all-reduce"),
    "reduce-scatter": (nccl_log(old=True, ratio=7 / 8), "not an all-reduce"),
    "other OSU": (osu_log("Allgather Latency"), "OSU Allgather Latency Test"),
    "one rank": (nccl_log(1, 1, ratio=1), "ran alone"),
    "no MPI": ("# nThread 1\n# Using devices\n" + nccl_log(1, 1, ratio=1), "ran alone"),
    "legacy": ("# nThread 1\n# bytes N type op time algbw busbw res\n", "early format"),
    "all rows broken": (NCCL.replace(" -1 ", " -1[warn] "), "broken by other output"),
    "uneven": (NCCL.replace("gpu00", "gpu01", 1), "between 3 and 5 ranks"),
    "unknown": ("size,time\n8,1.5\n", "no known benchmark header"),
}


@pytest.mark.parametrize("case", ERRORS)
def test_rejects_unusable_output(read, case):
    text, message = ERRORS[case]
    with pytest.raises(ConfigError, match=message):
        read(text)

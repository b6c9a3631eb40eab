"""Parsing of the text output of nccl-tests and the OSU micro-benchmarks.

A log may hold several runs. Launcher prefixes are removed, and lines that belong to no
benchmark, such as NCCL's debug output, are skipped.
"""

import math
import re
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import TypeAlias

from dsgd_bench.errors import ConfigError
from dsgd_bench.io import user_text
from dsgd_bench.spec.machine_profile import bus_factor
from dsgd_bench.tools.probe.log_lines import clean_lines
from dsgd_bench.tools.probe.osu_table import read_table

NCCL_ALLREDUCE, OSU_ALLREDUCE = "all_reduce_perf", "osu_allreduce"
OSU_LATENCY, OSU_BANDWIDTH = "osu_latency", "osu_bw"

OSU_TITLES = {
    "Latency": OSU_LATENCY,
    "Bandwidth": OSU_BANDWIDTH,
    "Allreduce Latency": OSU_ALLREDUCE,
}
"""Name of an OSU test in its title line -> name of its program."""

SUPPORTED = f"{NCCL_ALLREDUCE}, {OSU_LATENCY}, {OSU_BANDWIDTH} or {OSU_ALLREDUCE}"

MICROSECOND, MEGABYTE = 1e-6, 1e6

MAX_LOG_BYTES = 2**28
"""Maximum size of a log; with NCCL_DEBUG=INFO, every rank adds hundreds of lines."""

MIN_VALUE, MAX_VALUE = 1e-3, 1e12
"""Range of the times (us) and bandwidths (MB/s) that are taken as measurements."""

RATIO_TOLERANCE = 0.02
"""Rounding error of busbw / algbw, which have two decimals, from 1 GB/s upwards."""

RATE_ROUNDING = 0.005
"""Rounding error of algbw and busbw in GB/s."""

TYPE_BYTES = {
    **dict.fromkeys(("int8", "uint8", "f8e4m3", "f8e5m2"), 1),
    **dict.fromkeys(("half", "bfloat16"), 2),
    **dict.fromkeys(("int32", "uint32", "float"), 4),
    **dict.fromkeys(("int64", "uint64", "double"), 8),
}
"""Size of an element of each data type of nccl-tests."""

_COUNT = re.compile(r"[0-9]{1,15}")
_OSU_TITLE = re.compile(r"# OSU (\S+) (.+?) Test\b")
_OSU_BUFFERS = re.compile(r"# Send Buffer on \w+ \((\w+)\) and .* \((\w+)\)")
_NCCL_PROGRAM = re.compile(r"# Collective test starting: (\w+)")
_NCCL_OPTIONS = re.compile(r"# nThread\b")
_NCCL_DEVICES = re.compile(r"# Using devices")
_NCCL_LEGACY_COLUMNS = re.compile(r"# bytes N type\b")
_NCCL_COLUMNS = re.compile(r"# size count type .*busbw(?: #wrong| error)?")
_NCCL_RANK = re.compile(r"# Rank (\d+) (?:Group (\d+) )?Pid \d+ on (\S+)(.*)")
_NCCL_AGGREGATION = re.compile(r"# nThread .* agg iters: (\d{1,9})")
_NCCL_FOOTER = re.compile(r"# Out of bounds values ?: (\d+)")
_NCCL_NUMBER = re.compile(r"-?[0-9][0-9.e+-]*")
_NCCL_NUMERIC = ("root", "time", "algbw", "busbw")
_NCCL_STAGES = (_NCCL_PROGRAM, _NCCL_OPTIONS, _NCCL_DEVICES, _NCCL_COLUMNS)
"""Header lines of nccl-tests in order; older versions and excerpts start later."""

Row: TypeAlias = dict[str, str]
"""Column name -> text; of the two sets of nccl-tests columns, the in-place one."""

_OUT_OF_PLACE_WRONG = "out-of-place #wrong"


@dataclass(frozen=True)
class BenchmarkRun:
    """The result of one run of a benchmark.

    Attributes
    ----------
    place : str
        File and line at which the run starts.
    points : list of (int, float)
        Message size in bytes, and seconds per operation.
    ranks, nodes : int
        Numbers of ranks and hosts in the header; 0 if it does not show them.
    bus_ratio : float
        Ratio of bus bandwidth to algorithm bandwidth; 0 if it is unknown.
    variant : str
        Library and kind of buffers in an OSU title, such as ``MPI-CUDA``.
    ratio_error : float
        Rounding error of `bus_ratio`.
    """

    place: str
    program: str
    points: list[tuple[int, float]]
    ranks: int = 0
    nodes: int = 0
    bus_ratio: float = 0.0
    variant: str = ""
    ratio_error: float = RATIO_TOLERANCE


@dataclass
class BenchmarkLog:
    """The usable runs of a file, and notes on the parts that were skipped."""

    runs: list[BenchmarkRun] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)


class _UnusedRunError(ConfigError):
    """An unsupported or empty run, which is skipped if the file has others."""


def read_log(path: Path) -> BenchmarkLog:
    """Read the runs in a file.

    Raises
    ------
    ConfigError
        If the file has no supported run, or one is truncated or has wrong results.
    """
    try:
        text = user_text.read_export(path, limit=MAX_LOG_BYTES)
    except ConfigError as error:
        raise ConfigError(f"{path}: the benchmark output {error}") from None
    log, others = BenchmarkLog(), []
    for number, lines in _split_runs(text):
        place = f"{path}, line {number}"
        try:
            parse = _parse_osu if _OSU_TITLE.match(lines[0]) else _parse_nccl
            log.runs.append(parse(place, lines, log.notes))
        except _UnusedRunError as error:
            others.append(f"{place}: {error}")
        except ConfigError as error:
            raise ConfigError(f"{place}: {error}") from None
    if not log.runs:
        reason = others[0] if others else f"{path}: no known benchmark header is found"
        raise ConfigError(f"{reason}: give the complete text output of {SUPPORTED}")
    log.notes += [f"{other}, so it is not used" for other in others]
    return log


def _split_runs(text: str) -> Iterator[tuple[int, list[str]]]:
    """Yield the first line number and the normalized lines of each run."""
    lines: list[str] = []
    first, last_stage = 0, math.inf
    for number, line in clean_lines(text):
        stages = [i for i, pattern in enumerate(_NCCL_STAGES) if pattern.match(line)]
        if _OSU_TITLE.match(line) or (stages and stages[0] <= last_stage):
            if lines:
                yield first, lines
            first, lines, last_stage = number, [], math.inf
        last_stage = stages[0] if stages else last_stage
        if first:
            lines.append(line)
    if lines:
        yield first, lines


def _parse_osu(place: str, lines: Sequence[str], notes: list[str]) -> BenchmarkRun:
    variant, title = _find(_OSU_TITLE, lines)[0].groups()
    # One-sided tests have the MPI function in place of the library: "MPI_Put Latency".
    if title not in OSU_TITLES or "_" in variant:
        name = f"{variant} {title}".removeprefix("MPI ")
        raise _UnusedRunError(f"this is the OSU {name[:60]} Test")
    program, table, points = OSU_TITLES[title], read_table(lines), []
    is_rate = program == OSU_BANDWIDTH
    if table.unit not in ("", unit := "MB/s" if is_rate else "us"):
        raise _UnusedRunError(f"this table is in {table.unit[:20]}, not in {unit}")
    if table.cut_size:
        raise _truncated(program, f"the row of {table.cut_size} bytes is incomplete")
    for size, cells in table.rows:
        if "Fail" in cells:
            raise ConfigError(
                f"{program} failed its validation at {size} bytes: fix the "
                "installation, and run it again"
            )
        if size and (value := _measurement(cells[0])):
            seconds = size / (value * MEGABYTE) if is_rate else value * MICROSECOND
            points.append((size, seconds))
    if not points:
        raise _truncated(program, "it has no rows of a size and a number like 1.25")
    notes += [
        f"{place}: the line {line[:60]!r} is not part of the table, so it is not used"
        for line in table.unused
    ]
    for buffers in _find(_OSU_BUFFERS, lines)[:1]:
        variant += f" with buffers {buffers[1]} {buffers[2]}"
    return BenchmarkRun(place, program, points, variant=variant[:60])


def _parse_nccl(place: str, lines: Sequence[str], notes: list[str]) -> BenchmarkRun:
    _check_nccl_header(lines)
    ranks, nodes = _nccl_layout(lines)
    rows, damaged = _nccl_rows(lines)
    _check_collective(rows)
    _check_nccl_results(lines, rows)

    # Keep the sums of floats, if a run has several types or operators (-d all).
    for column, wanted in ("type", "float"), ("redop", "sum"):
        kept = [row for row in rows if row[column] == wanted]
        if 0 < len(kept) < len(rows):
            notes.append(f"{place}: rows whose {column} is not {wanted} are not used")
            rows = kept

    sized = [row for row in rows if int(row["size"])]
    valid = list(filter(_has_consistent_time, sized))
    damaged += len(sized) - len(valid)
    if sized and not valid:
        raise ConfigError(
            f"the columns time (us) and algbw (GB/s) of {NCCL_ALLREDUCE} contradict "
            "each other: give its output unchanged"
        )
    if not valid and damaged:
        raise ConfigError(
            f"all rows of {NCCL_ALLREDUCE} are broken by other output: run it again "
            "without that output, for example with NCCL_DEBUG_FILE set"
        )
    if not valid:
        raise _truncated(NCCL_ALLREDUCE, "it has no results")
    points = [(int(row["size"]), float(row["time"]) * MICROSECOND) for row in valid]
    ratio, error = _bus_ratio(max(valid, key=_algorithm_bandwidth))
    run = BenchmarkRun(place, NCCL_ALLREDUCE, points, ranks, nodes, ratio, "", error)
    if ranks and not has_allreduce_ratio(run, ranks):
        raise _UnusedRunError(
            f"busbw / algbw is {run.bus_ratio:.2f}, so this is not an all-reduce of "
            f"the {ranks} listed ranks"
        )
    if damaged:
        notes.append(f"{place}: rows broken by other output are not used: {damaged}")
    return run


def _check_collective(rows: Sequence[Row]) -> None:
    """Reject the other collectives, whose name older versions do not print."""
    if any(
        row.get("redop", "none") == "none" or row.get("root", "-1") != "-1"
        for row in rows
    ):
        raise _UnusedRunError("this collective is not an all-reduce")
    typed = [row for row in rows if row["type"] in TYPE_BYTES and int(row["count"])]
    if typed and all(
        int(row["count"]) * TYPE_BYTES[row["type"]] < int(row["size"]) for row in typed
    ):
        raise _UnusedRunError(
            "count is only a part of size, as in a reduce-scatter, so this is not an "
            "all-reduce"
        )
    if rows and all(
        row.get("#wrong") == "N/A" != row[_OUT_OF_PLACE_WRONG] for row in rows
    ):
        raise _UnusedRunError(
            "only the out-of-place results are checked, as in sendrecv_perf, so this "
            "is not an all-reduce"
        )


def _check_nccl_results(lines: Sequence[str], rows: Sequence[Row]) -> None:
    """Reject a run that computed wrong results or did not finish."""
    footers = _find(_NCCL_FOOTER, lines)
    wrong = [
        row["size"]
        for row in rows
        if _measurement(row.get("#wrong", "")) or _measurement(row[_OUT_OF_PLACE_WRONG])
    ]
    if wrong or any(match[1] != "0" for match in footers):
        raise ConfigError(
            f"{NCCL_ALLREDUCE} computed wrong results"
            f"{f' at {wrong[0]} bytes' if wrong else ''}, so its times are not valid: "
            "fix the installation, and run it again"
        )
    if not footers:
        raise _truncated(NCCL_ALLREDUCE, "the line 'Out of bounds values' is missing")


def _check_nccl_header(lines: Sequence[str]) -> None:
    """Reject other collectives and formats, and runs that printed no more."""
    for match in _find(_NCCL_PROGRAM, lines):
        if not match[1].startswith(NCCL_ALLREDUCE):
            raise _UnusedRunError(f"this is {match[1][:60]}, not an all-reduce")
    if _find(_NCCL_LEGACY_COLUMNS, lines):
        raise ConfigError(
            "this early format of nccl-tests, with the columns bytes and N, is not "
            "supported: run a current version"
        )
    if any("cputime" in match[0] for match in _find(_NCCL_COLUMNS, lines)):
        raise _UnusedRunError(
            "this run with -C 1 shows launch times (cputime) instead of the times of "
            "the collective"
        )
    for match in _find(_NCCL_AGGREGATION, lines):
        if int(match[1]) > 1:
            raise _UnusedRunError(
                f"this run with -m {match[1]} shows the time per all-reduce of a "
                "group, which hides the latency of a single one"
            )
    # Without MPI, every process prints a header; `_nccl_layout` reports that later.
    if not _find(_NCCL_RANK, lines) and not _find(_NCCL_COLUMNS, lines):
        raise _UnusedRunError("this run of nccl-tests is truncated in its header")


def _nccl_layout(lines: Sequence[str]) -> tuple[int, int]:
    """Return the numbers of ranks and hosts that the header lists."""
    devices = _find(_NCCL_RANK, lines)
    if any(match[2] not in (None, "0") for match in devices):
        raise _UnusedRunError("this run is split into groups (NCCL_TESTS_SPLIT)")
    if len(devices) == 1 or len({match[1] for match in devices}) < len(devices):
        raise ConfigError(
            "the processes ran alone, without communication: use several GPUs, and "
            "build nccl-tests with MPI=1 for several processes"
        )
    if any(int(match[1]) >= len(devices) for match in devices):  # a shortened list
        return 0, 0
    hosts = Counter(match[3] for match in devices)
    if len(set(hosts.values())) > 1:
        raise ConfigError(
            f"the hosts have between {min(hosts.values())} and {max(hosts.values())} "
            "ranks: run the benchmark with the same number on each host"
        )
    # NCCL gives every rank its own GPU, so these hosts share a name, as containers may.
    gpus = [match.group(3, 4) for match in devices if match[4]]
    if len(set(gpus)) < len(gpus):
        return len(devices), 0
    return len(devices), len(hosts)


def _nccl_rows(lines: Sequence[str]) -> tuple[list[Row], int]:
    """Return the complete rows of the table, and the number of broken ones."""
    headers = _find(_NCCL_COLUMNS, lines)
    if not headers:
        return [], 0
    names = headers[0][0].split()[1:]
    rows, damaged = [], 0
    for line in lines[lines.index(headers[0].string) :]:
        if _NCCL_FOOTER.match(line):
            break
        cells = line.split()
        if len(cells) < 3 or not all(map(_COUNT.fullmatch, cells[:2])):
            continue
        if not cells[2][0].isalpha():  # a wrapped list of ranks in NCCL's debug output
            continue
        pairs = list(zip(names, cells, strict=False))
        row = dict(pairs)
        intact = all(_NCCL_NUMBER.fullmatch(x) for k, x in pairs if k in _NCCL_NUMERIC)
        seconds = _measurement(row.get("time", ""))
        if len(cells) < len(names) or not intact or not seconds:
            damaged += 1
            continue
        row[_OUT_OF_PLACE_WRONG] = dict(reversed(pairs)).get("#wrong", "")
        rows.append(row)
    return rows, damaged


def _algorithm_bandwidth(row: Row) -> float:
    """Return size / time in GB/s, which has more digits than algbw on a slow link."""
    return int(row["size"]) / float(row["time"]) / 1e3


def _relative_rounding(row: Row) -> float:
    """Return the error allowed for a row's time, which may be 14 or 1.4e+07."""
    digits, _, exponent = row["time"].partition("e")
    if exponent:
        return RATIO_TOLERANCE + 0.5 / 10.0 ** len(digits[2:]) / float(digits)
    return RATIO_TOLERANCE + ("." not in digits) / float(digits)


def _has_consistent_time(row: Row) -> bool:
    """Return whether a row's time agrees with its algorithm bandwidth."""
    rate = _algorithm_bandwidth(row)
    difference = abs(_measurement(row.get("algbw", "")) - rate)
    return difference <= RATE_ROUNDING + rate * _relative_rounding(row)


def _bus_ratio(row: Row) -> tuple[float, float]:
    """Return busbw / algbw of a row, and the rounding error of that ratio."""
    algorithm, bus = _measurement(row.get("algbw", "")), _measurement(row["busbw"])
    if algorithm >= 1.0:
        return bus / algorithm, RATIO_TOLERANCE
    rate = _algorithm_bandwidth(row)
    return bus / rate, RATE_ROUNDING / rate + 2 * _relative_rounding(row)


def has_allreduce_ratio(run: BenchmarkRun, ranks: int) -> bool:
    """Return whether a run's bus bandwidth agrees with an all-reduce of `ranks`."""
    difference = abs(run.bus_ratio - bus_factor(ranks))
    return not run.bus_ratio or difference <= run.ratio_error


def _measurement(text: str) -> float:
    """Return a positive number; 0 for anything else, such as N/A."""
    try:
        value = float(text)
    except ValueError:
        return 0.0
    return value if MIN_VALUE <= value <= MAX_VALUE else 0.0


def _find(pattern: re.Pattern[str], lines: Sequence[str]) -> list[re.Match[str]]:
    return [match for match in map(pattern.match, lines) if match]


def _truncated(program: str, evidence: str) -> ConfigError:
    return ConfigError(
        f"the output of {program} is truncated ({evidence}): give the output of a run "
        "that finished, or remove this run from the file"
    )

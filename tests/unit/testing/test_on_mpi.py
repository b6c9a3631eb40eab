"""Parsing the output of aborted ranks; real jobs run in `tests/integration/cli`."""

from dsgd_bench.testing.on_mpi import AbortParser


def test_reason_cites_innermost_algorithm_line_of_each_hung_rank():
    parser = AbortParser("/code/mine.py")
    assert parser.reason() == ""
    for line in (
        "watchdog: rank 1 made no progress",
        '  File "/library/fabric.py", line 99 in average',
        '  File "/code/mine.py", line 11 in exchange',
        '  File "/code/mine.py", line 30 in mine',
        "watchdog: rank 0 made no progress",
        '  File "/code/mine.py", line 8 in mine',
    ):
        parser.parse_line(line)
    assert parser.reason() == (
        "no step completed in 20 s: rank 0 is at line 8, "
        "rank 1 is at line 11 of mine.py"
    )

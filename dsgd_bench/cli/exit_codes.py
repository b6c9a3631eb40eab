"""Exit codes of the commands; `dsgd_bench.cli.main` gives their order of precedence."""

FAILED = 1
"""A trial failed, or output could not be written."""

USAGE_ERROR = 2
"""The command line, study or machine file is invalid."""

VERIFICATION_FAILED = 3
"""A finished trial or a bundle failed verification."""

TARGET_MISSED = 4
"""A trial did not reach its target, which is a valid result rather than a failure."""

REGRESSION = 5
"""A configuration has slowed down by more than the allowed amount."""

STOPPED = 75
"""Stopped before the enclosing batch job ended; the same command resumes the study."""

INTERRUPTED = 130
"""Interrupted by Ctrl-C."""

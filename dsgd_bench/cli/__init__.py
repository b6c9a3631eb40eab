"""The ``dsgd-bench`` command line; each subcommand is a module of `commands`."""

from dsgd_bench.cli.dispatch import main, parser
from dsgd_bench.cli.exit_codes import FAILED, INTERRUPTED, USAGE_ERROR

__all__ = ["FAILED", "INTERRUPTED", "USAGE_ERROR", "main", "parser"]

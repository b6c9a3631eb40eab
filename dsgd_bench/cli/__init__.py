"""The ``dsgd-bench`` command line; each subcommand is a module of `commands`."""

from dsgd_bench.cli.dispatch import main, parser

__all__ = ["main", "parser"]

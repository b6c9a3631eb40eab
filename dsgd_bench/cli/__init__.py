"""The ``dsgd-bench`` command line: argument parsing and subcommand dispatch."""

import argparse
import errno
import signal
import sys
from collections.abc import Callable, Sequence
from typing import NoReturn

from dsgd_bench import __version__
from dsgd_bench.cli.arguments import Subparsers, format_section
from dsgd_bench.cli.exit_codes import FAILED, INTERRUPTED, USAGE_ERROR
from dsgd_bench.errors import DsgdError
from dsgd_bench.host import environment
from dsgd_bench.io import printing
from dsgd_bench.io.escape import printable
from dsgd_bench.plugins.registry import Offers

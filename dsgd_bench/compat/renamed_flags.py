"""Command-line options that also accept their former names."""

import argparse
from typing import Any

from dsgd_bench.compat.renamed_settings import (
    FLAGS,
    duplicate_name_message,
    former_name,
)

MIN_ABBREVIATION = len("--unt")


def add_renamed_option(
    parser: argparse.ArgumentParser, flag: str, **options: Any
) -> None:
    """Add an option that takes one value, and its former name hidden from the help."""
    old = former_name(flag, FLAGS)
    current = parser.add_argument(flag, action=_StoreOnce, **options)
    # argparse would reject an abbreviation of both names as ambiguous.
    prefixes = (old[:end] for end in range(MIN_ABBREVIATION, len(old)))
    for name in (old, *filter(flag.startswith, prefixes)):
        parser.add_argument(
            name,
            action=_StoreOnce,
            dest=current.dest,
            type=options.get("type", str),
            default=argparse.SUPPRESS,
            help=argparse.SUPPRESS,
        )


class _StoreOnce(argparse.Action):
    """Action that stores a value, unless the option was given under its other name."""

    def __call__(
        self,
        parser: argparse.ArgumentParser,
        namespace: argparse.Namespace,
        values: Any,
        option_string: str | None = None,
    ) -> None:
        del option_string  # it may be an abbreviation
        used_options = vars(namespace).setdefault("renamed_options", set())
        used_options.update(self.option_strings)
        for old, new in FLAGS.items():
            if {old, new} <= used_options:
                parser.error(duplicate_name_message(old, new))
        setattr(namespace, self.dest, values)

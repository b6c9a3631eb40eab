"""The record of an input file in a trial."""

from collections.abc import Iterable

from msgspec import Struct

from dsgd_bench.spec.ranges import NonNegativeInt

SHORT_HASH_DIGITS = 8

INPUT_KEYS = ("algorithm.inputs", "compute.inputs", "problem.inputs")
"""Keys that `short_hashes` can return."""


class InputFile(Struct, frozen=True, forbid_unknown_fields=True):
    """A file or directory that a trial reads at run time.

    Attributes
    ----------
    section : str
        The study table that refers to it: ``problem``, ``algorithm`` or ``compute``.
    path : str
        The path as written in the study.
    sha256 : str
        Hash of its content.
    assumed : bool
        Whether results that recorded no hash are assumed to come from this content. The
        hash is then left out of the trial id, so that those results are found.
    reading : int
        Keeps trials apart that made other samples of the same data file; see
        `problems.datafiles.settings.Reading.revision`.
    """

    section: str
    path: str
    sha256: str
    assumed: bool = False
    reading: NonNegativeInt = 0


class PathAlias(Struct, frozen=True, forbid_unknown_fields=True):
    """A path to data that the study's results folder knows under another path.

    A credential that has replaced another one is an alias too.

    Attributes
    ----------
    setting : str
        The dotted study key that holds the path.
    path : str
        The path as written in the study, from which the data are read.
    first_path : str
        The path that takes its place in the trial id and in reports.
    first_sha256 : str
        The hash that the input had there. It differs for a copy of a very large input,
        whose hash depends on its modification time.
    """

    setting: str
    path: str
    first_path: str
    first_sha256: str = ""


def identifying_inputs(inputs: Iterable[InputFile]) -> tuple[InputFile, ...]:
    """Return the inputs whose hash is part of the trial id."""
    return tuple(file for file in inputs if not file.assumed)


def short_hashes(inputs: Iterable[InputFile]) -> dict[str, str]:
    """Return identifying hashes by section: ``{"problem.inputs": "3fa2c17b"}``."""
    hashes: dict[str, list[str]] = {}
    for file in identifying_inputs(inputs):
        key = f"{file.section}.inputs"
        revision = f".{file.reading}" if file.reading else ""
        hashes.setdefault(key, []).append(file.sha256[:SHORT_HASH_DIGITS] + revision)
    return {key: "+".join(values) for key, values in hashes.items()}

"""Studies and machine files that come with the package, called by their names.

``studies`` and ``machines`` beside this file are links to ``configs/`` and ``jobs/`` of
the repository, so an editable installation has them too; a wheel has the files.
"""

from collections.abc import Mapping
from os import PathLike
from pathlib import Path

from dsgd_bench.errors import ConfigError
from dsgd_bench.io import user_text
from dsgd_bench.spec.strict import nearest

STUDIES, MACHINES = (Path(__file__).parent / name for name in ("studies", "machines"))
"""Where they are."""

OWN = STUDIES / "own"
"""Code to begin with: an algorithm and a problem."""

EMULATED = ("emulated-hosts", "emulated-hosts-slow")
"""Former paths of the machine files in ``jobs/emulate/``, which need a checkout."""


def studies() -> dict[str, Path]:
    """Return the studies that come with the package, name -> file."""
    return _named(STUDIES)


def machines() -> dict[str, Path]:
    """Return the machine files that come with the package, name -> file."""
    named = _named(MACHINES)
    return {name: path for name, path in named.items() if name not in EMULATED}


def study_file(named: str | PathLike[str]) -> Path:
    """Return the file that is meant by a path, or by the name of a shipped study.

    Raises
    ------
    ConfigError
        If it is neither a file nor such a name.
    """
    return _file(Path(named), studies(), "studies")


def machine_file(named: str | PathLike[str]) -> Path:
    """Return the file that is meant by a path, or by the name of a shipped machine.

    Raises
    ------
    ConfigError
        If it is neither a file nor such a name.
    """
    return _file(Path(named), machines(), "machines")


def _named(folder: Path) -> dict[str, Path]:
    return {path.stem: path for path in sorted(folder.glob("*.toml"))}


def _file(path: Path, shipped: Mapping[str, Path], kinds: str) -> Path:
    """Return `path` if it is a file, or else the shipped one that it names."""
    if user_text.is_there(path) and not path.is_dir():
        return path
    if str(path) in shipped:
        return shipped[str(path)]
    if path.stem == str(path) or path.stem in shipped:
        raise ConfigError(
            f"{path} is no file here{nearest(path.stem, shipped)}: name a file, or one "
            f"of the {kinds} that come with dsgd-bench: {', '.join(shipped)}"
        )
    return path  # what cannot be read is said where it is read

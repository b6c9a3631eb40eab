"""Versions and paths of the Python packages that this process imports.

pip checks requirements only when it installs. A site's module may later put an older
package first on ``PYTHONPATH``, so the imported module decides, not pip's records.
"""

import os
import re
from importlib import import_module
from pathlib import Path

import msgspec

MINIMUM_VERSIONS = {"mpi4py": "4.1", "numpy": "2.0", "h5py": "3.11", "msgspec": "0.21"}
"""The packages that every rank imports, with their requirements in ``setup.cfg``."""

OPTIONAL_PACKAGES = ("cupy", "torch")
"""Packages that only some trials import, which takes seconds."""

MINIMUM_CUPY = "14.1"
"""Earlier versions compile this package's kernels anew in every launch."""


class Package(msgspec.Struct, frozen=True):
    """A package's version and folder, each of which is empty if it is unknown."""

    name: str
    version: str
    path: str

    @property
    def is_outdated(self) -> bool:
        """Whether it is older than the requirement in ``setup.cfg``."""
        return () < _parse_version(self.version) < _parse_version(self._minimum)

    @property
    def _minimum(self) -> str:
        return (MINIMUM_VERSIONS | {"cupy": MINIMUM_CUPY}).get(self.name, "")

    def explain_outdated(self) -> str:
        """Return the message for a package that `is_outdated`."""
        minimum = self._minimum
        remedy = f"pip install '{self.name}>={minimum}'"
        if self.name == "cupy":  # the package of that name would be built from source
            remedy = "install the extra cuda12 or cuda13"
        entries = filter(None, os.environ.get("PYTHONPATH", "").split(os.pathsep))
        if Path(self.path).parent.resolve() in {Path(x).resolve() for x in entries}:
            remedy = (
                "unload the module that puts it on PYTHONPATH, and if Python then "
                f"finds no newer one, {remedy}"
            )
        return (
            f"Python imports {self.name} {self.version} from {self.path}, but "
            f"dsgd-bench needs {minimum} or later: {remedy}"
        )


def inspect_package(name: str) -> Package:
    """Import a package, and return its version and folder."""
    try:
        module = import_module(name)
    except ImportError:
        return Package(name, "", "")
    version = str(getattr(module, "__version__", ""))
    return Package(name, version, str(Path(module.__file__ or "").parent))


def list_packages() -> list[Package]:
    """Return this package, the required ones, and the installed optional ones."""
    packages = [inspect_package(name) for name in ("dsgd_bench", *MINIMUM_VERSIONS)]
    return packages + list(filter(None, map(_locate_package, OPTIONAL_PACKAGES)))


def _locate_package(name: str) -> Package | None:
    """Return an installed package without importing it."""
    from importlib import metadata, util  # ranks of trials do not need them

    try:
        spec = util.find_spec(name)
    except ValueError:  # it has been imported, but has no spec
        return None
    if spec is None or spec.origin is None:
        return None
    folder = Path(spec.origin).parent
    # CuPy's distributions have names such as cupy_cuda12x.
    for record in sorted(folder.parent.glob(f"{name}*.dist-info")):
        distribution = metadata.Distribution.at(record)
        if any(file.parts[0] == name for file in distribution.files or ()):
            return Package(name, distribution.version, str(folder))
    return Package(name, "", str(folder))


def _parse_version(version: str) -> tuple[int, ...]:
    """Return the major and minor number, or nothing if there are none."""
    match = re.match(r"(\d+)\.(\d+)", version)
    return tuple(map(int, match.groups())) if match else ()

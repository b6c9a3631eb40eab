# A dependency of py-dsgd-bench that Spack's builtin repository does not have.
# Copy this file to packages/py_msgspec/package.py in your Spack repository.
from spack_repo.builtin.build_systems.python import PythonPackage

from spack.package import *


class PyMsgspec(PythonPackage):
    """Typed records with JSON and MessagePack encoding and validation."""

    homepage = "https://github.com/jcrist/msgspec"
    pypi = "msgspec/msgspec-0.19.0.tar.gz"

    license("BSD-3-Clause")

    version(
        "0.19.0",
        sha256="604037e7cd475345848116e89c553aa9a233259733ab51986ac924ab1b976f8e",
    )

    depends_on("c", type="build")
    depends_on("py-setuptools", type="build")
    depends_on("python@3.9:", type=("build", "link", "run"))

# A dependency of py-dsgd-bench that Spack's builtin repository does not have.
# Copy this file to packages/py_msgspec/package.py in your Spack repository.
from spack_repo.builtin.build_systems.python import PythonPackage

from spack.package import *


class PyMsgspec(PythonPackage):
    """Typed records with JSON and MessagePack encoding and validation."""

    homepage = "https://github.com/jcrist/msgspec"
    pypi = "msgspec/msgspec-0.21.0.tar.gz"

    license("BSD-3-Clause")

    version(
        "0.21.0",
        sha256="9a37c1fb022f895bb24dfac597e449e19eb0cbe62447a832601cb19bb480b51d",
    )

    depends_on("c", type="build")
    depends_on("py-setuptools@80:", type="build")
    depends_on("py-setuptools-scm@8:", type="build")
    depends_on("python@3.10:", type=("build", "link", "run"))

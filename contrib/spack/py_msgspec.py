# A dependency of py-dsgd-bench that Spack's builtin repository does not have.
# Copy this file to packages/py_msgspec/package.py in your Spack repository.
from spack_repo.builtin.build_systems.python import PythonPackage

from spack.package import *


class PyMsgspec(PythonPackage):
    """Typed records with JSON and MessagePack encoding and validation."""

    homepage = "https://github.com/jcrist/msgspec"
    pypi = "msgspec/msgspec-0.20.0.tar.gz"

    license("BSD-3-Clause")

    version(
        "0.20.0",
        sha256="692349e588fde322875f8d3025ac01689fead5901e7fb18d6870a44519d62a29",
    )

    depends_on("c", type="build")
    depends_on("py-setuptools@80:", type="build")
    depends_on("py-setuptools-scm@8:", type="build")
    depends_on("python@3.9:", type=("build", "link", "run"))

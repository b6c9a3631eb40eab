"""Real builds of MPI libraries, and their installation below ``build/mpi``.

    python3 tests/integration/libraries/builds.py [PACKAGE ...]

Nothing is installed system-wide. A package that this machine cannot install is
reported, and its tests are skipped. Only the standard library is used, because the
script also creates the environment of ``MPI=system``.
"""

import os
import re
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
PREFIXES = ROOT / "build" / "mpi"
SYSTEM_PYTHON = ROOT / ".venv-system" / "bin" / "python"

DEBIAN = "debian-openmpi"
DEBIAN_PACKAGES = ("openmpi-bin", "openmpi-common")
CONDA_PACKAGES = {
    "openmpi": ("openmpi=5.0.11", "ucx=1.22"),
    "mpich": ("mpich=5.0.2", "ucx=1.22"),
    "mvapich": ("mvapich=4.1",),
}
CONDA_PROGRAMS = ("micromamba", "mamba", "conda")
INSTALL_SECONDS = 900


@dataclass(frozen=True)
class Build:
    """A package, and the variables that select its components."""

    package: str
    variables: dict[str, str]

    @property
    def is_installed(self) -> bool:
        return (PREFIXES / self.package / "installed").exists()

    def environment(self) -> dict[str, str]:
        """Return the variables that a site's module would set for this build."""
        prefix = PREFIXES / self.package
        libraries, variables = [prefix / "lib"], {}
        if self.package == DEBIAN:
            folder = f"lib/{sysconfig.get_config_var('MULTIARCH')}"
            libraries = [prefix / "usr" / folder, prefix / folder]
            variables = {
                "OPAL_PREFIX": str(prefix / "usr"),
                "OPAL_LIBDIR": str(libraries[0] / "openmpi/lib"),
                "OPAL_SYSCONFDIR": str(prefix / "etc/openmpi"),
                "OMPI_MCA_mtl": "^psm,ofi",  # PSM needs a package's setup script
            }
            prefix /= "usr"
        paths = {
            "PATH": f"{prefix / 'bin'}{os.pathsep}{os.environ['PATH']}",
            "LD_LIBRARY_PATH": os.pathsep.join(map(str, libraries)),
        }
        return paths | variables | self.variables


UCX_OVER_TCP = {"UCX_TLS": "tcp,self"}
BUILDS = {
    "openmpi-ucx": Build(
        "openmpi",
        UCX_OVER_TCP
        | {
            "OMPI_MCA_pml": "ucx",
            "OMPI_MCA_osc": "ucx",
            # By default, Open MPI uses UCX only on InfiniBand.
            "OMPI_MCA_opal_common_ucx_tls": "any",
            "OMPI_MCA_opal_common_ucx_devices": "any",
        },
    ),
    "openmpi-rdma": Build("openmpi", {"OMPI_MCA_pml": "ob1", "OMPI_MCA_osc": "rdma"}),
    DEBIAN: Build(DEBIAN, {}),
    "mpich-ucx": Build("mpich", UCX_OVER_TCP | {"MPIR_CVAR_CH4_NETMOD": "ucx"}),
    "mpich-ofi": Build("mpich", {"MPIR_CVAR_CH4_NETMOD": "ofi", "FI_PROVIDER": "tcp"}),
    "mvapich": Build("mvapich", {}),
}


def install_from_conda_forge(package: str, prefix: Path) -> None:
    program = next(filter(shutil.which, CONDA_PROGRAMS), None)
    if program is None:
        raise FileNotFoundError(f"none of {', '.join(CONDA_PROGRAMS)} is on the PATH")
    options = ["--yes", "--quiet", "--override-channels", "--channel", "conda-forge"]
    subprocess.run(
        [program, "create", *options, "--prefix", prefix, *CONDA_PACKAGES[package]],
        check=True,
        timeout=INSTALL_SECONDS,
    )
    if package == "mvapich":  # the name under which mpi4py's wheel loads MPICH's ABI
        (prefix / "lib/libmpi.so.12").symlink_to("libmpi.so")


def unpack_from_debian(prefix: Path) -> None:
    """Unpack Open MPI, and those of its dependencies that the system lacks."""
    if os.geteuid() == 0:
        subprocess.run(["apt-get", "update", "-qq"], check=False)
    plan = subprocess.check_output(
        ["apt-get", "install", "-s", "--no-install-recommends", *DEBIAN_PACKAGES],
        text=True,
    )
    dependencies = subprocess.check_output(
        ["apt-cache", "depends", DEBIAN_PACKAGES[0]], text=True
    )
    names = {
        *DEBIAN_PACKAGES,
        *re.findall(r"libopenmpi\S+", dependencies),
        *re.findall(r"^Inst (\S+)", plan, re.MULTILINE),
    }
    prefix.mkdir(parents=True)
    with tempfile.TemporaryDirectory() as folder:
        subprocess.run(["apt-get", "download", "-qq", *names], cwd=folder, check=True)
        for archive in Path(folder).iterdir():
            subprocess.run(["dpkg", "--extract", archive, prefix], check=True)
    (prefix / "usr/bin/mpiexec").symlink_to("mpiexec.openmpi")


def install(package: str) -> bool:
    """Install `package` unless it is there; return whether it is available."""
    prefix = PREFIXES / package
    if Build(package, {}).is_installed:
        return True
    shutil.rmtree(prefix, ignore_errors=True)
    try:
        if package == DEBIAN:
            unpack_from_debian(prefix)
        else:
            install_from_conda_forge(package, prefix)
    except (OSError, subprocess.SubprocessError) as error:
        print(f"{package} cannot be installed, so its tests are skipped: {error}")
        return False
    (prefix / "installed").touch()
    return True


def main(packages: list[str]) -> int:
    available = list(filter(install, packages or [*CONDA_PACKAGES, DEBIAN]))
    if not available:
        return 0
    path = Build(available[0], {}).environment()["PATH"]
    variables = os.environ | {"PATH": path, "DSGD_BENCH_EXTENSION": "skip"}
    command = ["make", "install-minimal", "MPI=system"]
    return subprocess.call(command, cwd=ROOT, env=variables)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

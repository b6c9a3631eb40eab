"""Runs where ``process_vm_readv`` is forbidden, as by a container's seccomp profile."""

import shutil
import subprocess

import pytest

pytestmark = pytest.mark.slow

SHIM = """
#include <errno.h>
#include <sys/syscall.h>
#include <unistd.h>
static long filtered(long call, int pid, void *a, long n, void *b, long m, long flags) {
    if (OWN_MEMORY_ALLOWED && pid == getpid())
        return syscall(call, pid, a, n, b, m, flags);
    errno = EPERM;
    return -1;
}
long process_vm_readv(int pid, void *a, long n, void *b, long m, long flags) {
    return filtered(SYS_process_vm_readv, pid, a, n, b, m, flags);
}
long process_vm_writev(int pid, void *a, long n, void *b, long m, long flags) {
    return filtered(SYS_process_vm_writev, pid, a, n, b, m, flags);
}
"""


def build_shim(folder, *, own_memory_allowed):
    if shutil.which("cc") is None:
        pytest.skip("there is no C compiler here")
    source, library = folder / "shim.c", folder / "shim.so"
    source.write_text(SHIM)
    flag = f"-DOWN_MEMORY_ALLOWED={int(own_memory_allowed)}"
    subprocess.run(["cc", "-shared", "-fPIC", flag, source, "-o", library], check=True)
    return str(library)


def test_large_messages_work_and_doctor_notes_the_fallback(dsgd_bench, tmp_path):
    shim = build_shim(tmp_path, own_memory_allowed=False)
    process = dsgd_bench("doctor", LD_PRELOAD=shim)
    assert process.returncode == 0, process.stdout + process.stderr
    assert "process_vm_readv" in process.stdout


def test_doctor_gives_a_remedy_if_only_other_processes_are_unreadable(
    dsgd_bench, tmp_path
):
    """The ranks cannot detect this before MPI starts. Some libraries cope with it."""
    shim = build_shim(tmp_path, own_memory_allowed=True)
    process = dsgd_bench("doctor", LD_PRELOAD=shim)
    assert process.returncode == 0 or "MPIR_CVAR_CH4_CMA_ENABLE" in process.stdout

"""The fallback for forbidden cross-memory attach, and the diagnosis of its failures."""

import pytest

from dsgd_bench.host import cma


@pytest.mark.parametrize("forbidden", [False, True])
def test_disables_cma_only_if_forbidden_and_not_configured(monkeypatch, forbidden):
    monkeypatch.setattr(cma, "is_forbidden", lambda: forbidden)
    variables = {"OMPI_MCA_smsc": "xpmem"}
    cma.disable_if_forbidden(variables)
    assert variables.get("MPIR_CVAR_CH4_CMA_ENABLE") == ("0" if forbidden else None)
    assert variables["OMPI_MCA_smsc"] == "xpmem"


@pytest.mark.parametrize(
    ("line", "explained"),
    [
        ("copy_iovs(224)....: process_vm_readv failed (errno 1)", True),
        ("cma_ep.c:81 process_vm_writev(pid=7) failed: Operation not permitted", True),
        ("[node:7] Read -1, expected 1048576, errno = 1", True),
        ("Segmentation fault", False),
    ],
)
def test_recognizes_cma_errors_of_mpi_libraries(line, explained):
    assert ("CAP_SYS_PTRACE" in cma.explain_failure(["first line", line])) == explained

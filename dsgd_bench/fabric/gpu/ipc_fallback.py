"""The causes for which windows are staged in place of IPC, and their remedies.

A trace stores only the cause, so the report, ``doctor`` and training loops share these.
"""

NOT_REQUESTED = "not requested"
SEVERAL_HOSTS = "the ranks are on several hosts"
BETWEEN_HOSTS = f"{SEVERAL_HOSTS}, and "
NOT_ATOMIC = "additions to a peer's GPU memory are not atomic"

FAULTY_CUPY_VERSION = "14.3.0"
FAULTY_CUPY = f"CuPy {FAULTY_CUPY_VERSION} cannot open IPC handles"
"""On x86-64, it raises `OverflowError` for a handle with a byte above 127."""


def format_reason(windows: str, messages: str) -> str:
    """Return the `why` of a `GpuTransport`, given the reasons for its two choices."""
    return f"windows: {windows}; messages: {messages}"


def parse_reason(why: str) -> tuple[str, str]:
    """Return the arguments of `format_reason`."""
    windows, _, messages = why.removeprefix("windows: ").rpartition("; messages: ")
    return windows, messages


def find_failure(windows: str, why: str) -> str:
    """Return how the test of IPC failed for a `GpuTransport`; empty if it did not."""
    if windows != "staged" or not why.startswith("windows: "):
        return ""
    cause = parse_reason(why)[0]
    return "" if cause.startswith((NOT_REQUESTED, SEVERAL_HOSTS)) else cause


def choose_remedy(failure: str) -> str:
    """Return what the user can do about a failed test of IPC."""
    if FAULTY_CUPY in failure:
        return "install another version of CuPy, as the extras cuda12 and cuda13 do"
    if NOT_ATOMIC in failure:
        return "use GPUs that have atomic operations between them, as over NVLink"
    return "let every rank see all GPUs of its host (srun --gpu-bind=none)"


def explain_fallback(failure: str, algorithms: str = "AD-PSGD") -> str:
    """Return the cost, cause and remedy of a failed test of IPC, as one clause."""
    return (
        f"vectors are staged through host memory, which handicaps {algorithms}, "
        f"because {failure}: {choose_remedy(failure)}"
    )

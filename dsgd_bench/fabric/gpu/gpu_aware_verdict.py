"""The result of `gpu_aware_self_test`, which a launching process gives to its ranks."""

import base64

import msgspec

UNTESTED = "GPU-aware MPI is tested only if dsgd-bench launches the ranks"
BESIDE_NCCL = "the steps also use NCCL, which can deadlock beside GPU-aware MPI"


class Verdict(msgspec.Struct, frozen=True):
    """Why `messages` and `windows` must be staged on the `hosts`; empty if not."""

    messages: str = UNTESTED
    windows: str = UNTESTED
    hosts: frozenset[str] = frozenset()

    def encode(self) -> str:
        """Return one word that needs no quoting in a command line."""
        return base64.urlsafe_b64encode(msgspec.json.encode(self)).decode()

    def restrict(self, hosts: list[str], *, is_beside_nccl: bool) -> "Verdict":
        """Return the verdict for a trial on `hosts`."""
        if self.windows and self.messages:
            return self
        reason = BESIDE_NCCL if is_beside_nccl else ""
        if not self.hosts.issuperset(hosts):
            reason = "GPU-aware MPI was tested on other hosts"
        return Verdict(reason, reason) if reason else self

    @classmethod
    def decode(cls, word: str) -> "Verdict":
        """Parse the result of `encode`, or raise a `ValueError`."""
        return msgspec.json.decode(base64.urlsafe_b64decode(word), type=cls)

"""Allow-lists of the metadata that bundles and archives publish.

Anything that is not listed here is left out, so a new key of the machine file,
the provenance or a trace stays private until it is listed.
"""

import hashlib
import json
import re
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

from dsgd_bench.host.provenance import SECRET_NAME
from dsgd_bench.io.redaction import WITHHELD, redact_setting, redact_text
from dsgd_bench.spec.machine import UNSET

MACHINE_KEYS = frozenset({
    "threads_per_rank", "watchdog", "progress", "transport", "stop_margin",
    "when_stopped", "links.rate", "links.hosts", "links.mtu", "gpu.transport",
    "gpu.memory", "local.time", "local.restarts", "slurm.time", "slurm.restarts",
    "slurm.ranks_per_node", "slurm.cores_per_rank", "slurm.gpus_per_node",
    "slurm.exclusive", "slurm.array", "slurm.at_once", "gpu.collectives",
    "gpu.nccl_timeout",
})  # fmt: skip
"""Published machine file keys; `launcher` and `env` are filtered separately."""

MACHINE_NAME_KEYS = frozenset({
    "slurm.account", "slurm.partition", "slurm.qos", "slurm.constraint",
    "slurm.modules", "slurm.template",
})  # fmt: skip
"""Keys of a machine file that are published with `PublishingPolicy.names` only."""

PROVENANCE_KEYS = frozenset({
    "time_utc", "mpi_library", "mpi_version", "thread_level", "hosts", "clocks",
    "cores", "oversubscribed", "placement", "links", "known_bugs", "transport",
    "window_transport",
    "transport_why", "gpu", "gpus", "gpu_transport", "bare_traffic", "commit.hash",
    "commit.dirty", "host.name", "host.kernel_id", "host.cpu", "host.cpus_allowed",
    "host.cores_allowed", "host.cpu_quota", "host.smt_active", "host.governor",
    "host.memory_bytes", "host.memory_limit", "host.kernel", "host.load_average",
    "software.python", "software.packages", "software.blas", "host_kernels",
    "snapshot_budget", "gpu_collectives.library", "gpu_collectives.version",
    "gpu_collectives.network", "gpu_group_collectives.library", "link_rates",
    "all_reduce_seconds", "markers_excluded", "reads_whole_models", "mixed_precision",
    "ring_probe", "slurm_nodes", "emulation_rule", "measurement_revision",
    "all_reduce", "all_reduce_timings", "group_transport",
})  # fmt: skip
"""Published provenance keys; `environment` is filtered separately."""

PROVENANCE_NAME_KEYS = frozenset(
    {"software.executable", "software.libmpi", "libmpi_path"}
)
"""Keys of the provenance that are published with `PublishingPolicy.names` only."""

TRACE_ATTRIBUTES = frozenset({
    "Conventions", "title", "source", "dsgd_schema_version", "dsgd_trial",
    "dsgd_algorithm", "dsgd_ranks", "dsgd_nodes", "dsgd_slowdown", "dsgd_repeat",
    "dsgd_trial_id", "dsgd_study", "dsgd_provenance", "dsgd_progress",
    "dsgd_epoch_samples", "dsgd_fabric", "dsgd_staleness", "dsgd_model_bytes",
    "dsgd_status", "dsgd_reason", "dsgd_counts", "dsgd_interruptions", "dsgd_optimum",
    "dsgd_bounds", "dsgd_time_to_target",
})  # fmt: skip
"""File attributes of a trace that are published."""

JOB_KEYS = ("study", "trial", "machine", "largest")
"""Keys of a trial's job file that are published."""

TUNING_PREFIXES = (
    "OMP_", "MKL_", "OPENBLAS_", "OMPI_MCA_", "MPIR_CVAR_", "MPICH_", "I_MPI_",
    "MPI4PY_", "UCX_", "FI_", "CUDA_", "CUPY_", "NCCL_", "HDF5_", "HIP_", "HSA_",
    "RCCL_", "DSGD_BENCH_ALLREDUCE",
)  # fmt: skip
"""Environment variables that are published if they hold a number, size or switch."""

TUNING_VARIABLES = frozenset({
    "MPIR_CVAR_CH4_NETMOD", "UCX_MEM_EVENTS", "FI_MR_CACHE_MONITOR",
    "OMP_PLACES", "OMP_PROC_BIND", "OMP_WAIT_POLICY", "OMPI_MCA_btl", "OMPI_MCA_coll",
    "OMPI_MCA_mtl", "OMPI_MCA_osc", "OMPI_MCA_pml", "OMPI_MCA_btl_tcp_if_include",
    "OMPI_MCA_btl_vader_single_copy_mechanism", "OMPI_MCA_smsc", "I_MPI_FABRICS",
    "I_MPI_OFI_PROVIDER", "I_MPI_PIN_DOMAIN", "UCX_TLS", "UCX_NET_DEVICES",
    "FI_PROVIDER", "FI_TCP_IFACE", "CUDA_VISIBLE_DEVICES", "NCCL_ALGO", "NCCL_PROTO",
    "NCCL_IB_HCA", "NCCL_SOCKET_IFNAME", "ROCR_VISIBLE_DEVICES", "HIP_VISIBLE_DEVICES",
    "DSGD_BENCH_ALLREDUCE",
})  # fmt: skip
"""Environment variables that are published if they hold a short list of words."""

LAUNCHER_ARGUMENTS = frozenset({
    "mpiexec", "mpiexec.hydra", "mpirun", "srun", "aprun", "jsrun", "ibrun", "{ranks}",
    "-n", "-np", "--ntasks", "-N", "--nodes", "-c", "--cpus-per-task", "-ppn", "-K1",
    "--ntasks-per-node", "--mpi", "pmi2", "pmix", "--oversubscribe", "--bind-to",
    "-bind-to", "--map-by", "-map-by", "--cpu-bind", "--distribution", "verbose",
    "none", "core", "cores", "socket", "sockets", "numa", "node", "hwthread", "threads",
    "ppr", "block", "cyclic",
})  # fmt: skip
"""Parts of a launcher command that are published, with the counts that follow them."""

ERROR_WITHHELD = "the error message is not published"

_SCALAR = re.compile(
    r"(?i)-?\d{1,10}(\.\d{1,6})?([kmg]b?)?|true|false|yes|no|on|off|y|n"
)
_WORD_LIST = re.compile(r"[\w.,:;^=+-]{1,80}")
_WITHHELD_HASH = re.compile(r"withheld-[0-9a-f]{8}")
_COUNT = re.compile(r"\d{1,6}")


@dataclass(frozen=True)
class PublishingPolicy:
    """The private data that the user opts in to publishing; secrets are never included.

    Attributes
    ----------
    names : bool
        Paths, and the names of users, accounts, partitions and modules.
    errors : bool
        Error messages of failed trials, which can quote anything a program printed.
    """

    names: bool = False
    errors: bool = False

    def describe(self) -> list[str]:
        """Return lines describing which metadata is published and which is omitted."""
        names = "paths and the names of users, accounts, partitions and modules"
        return [
            "included: study settings, host names, hardware, software versions, and "
            "tuning settings of the machine file",
            "left out: other environment values and launcher arguments, preambles, "
            "batch options, job scripts",
            f"included: {names}"
            if self.names
            else f"left out: {names} (--include-names adds them)",
        ]

    def text(self, text: str) -> str:
        """Return the published form of a message."""
        return redact_text(text, keep_names=self.names)

    def error(self, message: str) -> str:
        """Return the published form of a failed trial's error message."""
        return self.text(message) if self.errors else ERROR_WITHHELD

    def trial(self, trial: Mapping[str, Any]) -> dict[str, Any]:
        """Return the published form of a trial; plug-in source code is unchanged."""
        redact = partial(redact_setting, keep_names=self.names)
        published: dict[str, Any] = _map_strings(trial, redact)
        for digest, source in trial.get("sources", {}).items():
            published["sources"][digest]["text"] = source["text"]
        if env := trial.get("env"):
            published["env"] = {name: publish_variable(name, env[name]) for name in env}
        return published

    def provenance(self, provenance: Mapping[str, Any]) -> dict[str, Any]:
        """Return the published part of a trace's provenance."""
        published = _select(provenance, self._provenance_keys)
        if isinstance(variables := provenance.get("environment"), Mapping):
            published["environment"] = {
                name: value
                for name, value in variables.items()
                if _is_tuning_variable(name, value)
            }
        return dict(_map_strings(published, lambda _, text: self.text(text)))

    def provenance_facts(self, facts: Mapping[str, str]) -> dict[str, str]:
        """Return the published form of a flattened provenance."""
        return {
            key: self.text(text) if _is_listed(key, self._provenance_keys) else WITHHELD
            for key, text in facts.items()
        }

    def machine(self, machine: Mapping[str, Any]) -> dict[str, Any]:
        """Return the published form of a machine file, which remains valid."""
        published = _select(machine, self._machine_keys)
        published = _map_strings(published, lambda _, text: self.text(text))
        if "slurm" in published:
            published["slurm"].setdefault("template", WITHHELD)
        if "launcher" in machine:
            published["launcher"] = _redact_launcher(machine["launcher"])
        published["env"] = {
            name: value if _is_tuning_variable(name, value) else WITHHELD
            for name, value in machine.get("env", {}).items()
        }
        return dict(published)

    def machine_setting(self, key: str, text: str) -> str:
        """Return the published form of one value of `provenance.format_settings`."""
        if _is_listed(key, self._machine_keys):
            return self.text(text)
        try:
            value = json.loads(text)
        except ValueError:
            return WITHHELD
        if key == "launcher" and isinstance(value, list):
            return json.dumps(_redact_launcher(value))
        section, _, name = key.partition(".")
        is_public = section == "env" and _is_tuning_variable(name, value)
        return text if is_public or value == [] else WITHHELD

    def job(self, job: Mapping[str, Any]) -> dict[str, Any]:
        """Return the published form of a trial's job file."""
        published = {key: job[key] for key in JOB_KEYS if key in job}
        return published | {
            "trial": self.trial(job["trial"]),
            "machine": self.machine(job.get("machine", {})),
        }

    def trace_attributes(self, attributes: Mapping[str, Any]) -> dict[str, Any]:
        """Return the published file attributes of a trace."""
        published = {
            name: value
            for name, value in attributes.items()
            if name in TRACE_ATTRIBUTES
        }
        filters = {"dsgd_trial": self.trial, "dsgd_provenance": self.provenance}
        for name, publish in filters.items():
            published[name] = json.dumps(publish(json.loads(published[name])))
        if "dsgd_algorithm" in published:  # the names of plug-ins contain paths
            kind, slowdown = published["dsgd_algorithm"], published.get("dsgd_slowdown")
            published["dsgd_algorithm"] = redact_setting(
                "kind", str(kind), keep_names=self.names
            )
            published["dsgd_slowdown"] = self.text(str(slowdown))
        if published["dsgd_status"] == "crashed":
            published["dsgd_reason"] = self.error(str(published["dsgd_reason"]))
        return published

    @property
    def _provenance_keys(self) -> frozenset[str]:
        return PROVENANCE_KEYS | PROVENANCE_NAME_KEYS if self.names else PROVENANCE_KEYS

    @property
    def _machine_keys(self) -> frozenset[str]:
        return MACHINE_KEYS | MACHINE_NAME_KEYS if self.names else MACHINE_KEYS


DEFAULT_POLICY = PublishingPolicy()


def _is_listed(key: str, allowed: Collection[str]) -> bool:
    """Return whether a dotted key, or a table that contains it, is in an allow-list."""
    parts = key.split(".")
    return any(".".join(parts[: end + 1]) in allowed for end in range(len(parts)))


def _select(
    table: Mapping[str, Any], allowed: Collection[str], prefix: str = ""
) -> dict[str, Any]:
    """Return the entries of nested tables whose dotted keys are in an allow-list."""
    selected = {}
    for name, value in table.items():
        if prefix + name in allowed:
            selected[name] = value
        elif isinstance(value, Mapping) and (
            inner := _select(value, allowed, f"{prefix}{name}.")
        ):
            selected[name] = inner
    return selected


def _map_strings(value: Any, redact: Callable[[str, str], str], key: str = "") -> Any:
    """Apply ``redact(key, text)`` to every string of a JSON value, including keys."""
    if isinstance(value, str):
        return redact(key, value)
    if isinstance(value, Mapping):
        return {
            redact("", name): _map_strings(item, redact, name)
            for name, item in value.items()
        }
    if isinstance(value, list | tuple):
        return [_map_strings(item, redact, key) for item in value]
    return value


def _is_tuning_variable(name: str, value: object) -> bool:
    if not isinstance(value, str) or SECRET_NAME.search(name):
        return False
    if name in TUNING_VARIABLES:
        return _WORD_LIST.fullmatch(value) is not None
    return name.startswith(TUNING_PREFIXES) and _SCALAR.fullmatch(value) is not None


def publish_variable(name: str, value: str) -> str:
    """Return a variable's value if it is a tuning setting, or else a hash of it.

    The hash keeps the conditions of a sweep or of a comparison distinct.
    """
    is_tuning = name.startswith(TUNING_PREFIXES) and not SECRET_NAME.search(name)
    is_public = is_tuning and _WORD_LIST.fullmatch(value)
    if is_public or value in ("", UNSET) or _WITHHELD_HASH.fullmatch(value):
        return value
    return f"withheld-{hashlib.sha256(value.encode()).hexdigest()[:8]}"


def _redact_launcher(arguments: Sequence[object]) -> list[str]:
    """Return a launcher command in which unknown words are withheld."""
    published: list[str] = []
    for position, argument in enumerate(map(str, arguments)):
        text = argument if position else argument.rpartition("/")[2]
        first, *rest = re.split(r"[=,:]", text)
        follows_option = bool(published) and published[-1].startswith("-")
        is_known = first in LAUNCHER_ARGUMENTS or (
            follows_option and _COUNT.fullmatch(first)
        )
        is_public = is_known and all(
            part in LAUNCHER_ARGUMENTS or _COUNT.fullmatch(part) for part in rest
        )
        published.append(text if is_public else WITHHELD)
    return published

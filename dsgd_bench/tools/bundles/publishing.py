"""Allow-lists of the metadata that bundles and archives publish.

Anything that is not listed here is left out, so a new key of the machine file,
the provenance or a trace stays private until it is listed.
"""

import json
import platform
import re
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any

import msgspec

from dsgd_bench.analysis.metrics.run_record import RunMetrics, start_time
from dsgd_bench.config.own_arguments import TextNumbers
from dsgd_bench.config.stored_trial import read_stored_trial
from dsgd_bench.host.public_variables import (
    is_tuning_variable,
    publish_swept_variable,
    select_tuning_variables,
)
from dsgd_bench.io.omission_reason import OmissionReason
from dsgd_bench.io.redaction import (
    ERROR_WITHHELD,
    WITHHELD,
    redact_setting,
    redact_settings,
    redact_text,
    withhold_error,
)
from dsgd_bench.spec import source_store
from dsgd_bench.spec.source import PluginSource
from dsgd_bench.tools.bundles.host_numbers import HostNumbers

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
    "commit.dirty", "host.name", "host.cpu", "host.cpus_allowed",
    "host.cores_allowed", "host.cpu_quota", "host.smt_active", "host.governor",
    "host.memory_bytes", "host.memory_limit", "host.kernel", "host.load_average",
    "software.python", "software.packages", "software.blas", "host_kernels",
    "snapshot_budget", "gpu_collectives.library", "gpu_collectives.version",
    "gpu_collectives.network", "gpu_group_collectives.library", "link_rates",
    "all_reduce_seconds", "markers_excluded", "reads_whole_models", "mixed_precision",
    "ring_probe", "emulation_rule", "measurement_revision", "samples_vary",
    "all_reduce", "all_reduce_timings", "group_transport", "widened_weights",
})  # fmt: skip
"""Published provenance keys; `environment` is filtered separately."""

PROVENANCE_NAME_KEYS = frozenset({
    "software.executable", "software.libmpi", "libmpi_path", "host.kernel_id",
    "slurm_nodes",
})  # fmt: skip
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

LAUNCHER_ARGUMENTS = frozenset({
    "mpiexec", "mpiexec.hydra", "mpirun", "srun", "aprun", "jsrun", "ibrun", "{ranks}",
    "-n", "-np", "--ntasks", "-N", "--nodes", "-c", "--cpus-per-task", "-ppn", "-K1",
    "--ntasks-per-node", "--mpi", "pmi2", "pmix", "--oversubscribe", "--bind-to",
    "-bind-to", "--map-by", "-map-by", "--cpu-bind", "--distribution", "verbose",
    "none", "core", "cores", "socket", "sockets", "numa", "node", "hwthread", "threads",
    "ppr", "block", "cyclic",
})  # fmt: skip
"""Parts of a launcher command that are published, with the counts that follow them."""

LINK_PREFIX = "links.hosts."
"""Beginning of the flattened key for the link of one host, which its name follows."""

_COUNT = re.compile(r"\d{1,6}")


@dataclass(frozen=True)
class PublishingPolicy:
    """The private data that the user opts in to publishing; secrets are never included.

    Attributes
    ----------
    names : bool
        Text arguments, paths, and the names of hosts, users, accounts, partitions and
        modules.
    errors : bool
        Error messages of failed trials, which can quote anything a program printed.
    source : bool
        The source code of plug-ins and of the user's modules that they load.
    hosts, texts : HostNumbers, TextNumbers
        The numbers that replace host names and text arguments, unless `names` is set.
    """

    names: bool = False
    errors: bool = False
    source: bool = False
    hosts: HostNumbers = field(default_factory=HostNumbers, compare=False, repr=False)
    texts: TextNumbers = field(default_factory=TextNumbers, compare=False, repr=False)

    def for_runs(self, runs: Iterable[RunMetrics]) -> "PublishingPolicy":
        """Return the policy with the hosts numbered in the order of their first runs.

        Later runs in the same folder therefore do not change a host's number.
        """
        hosts = HostNumbers()
        for run in sorted(runs, key=start_time):
            hosts.rename_provenance(run.provenance)
        hosts.rename(platform.node())  # a failed launch leaves only its message
        return replace(self, hosts=hosts, texts=TextNumbers())

    def describe(self) -> list[str]:
        """Return lines describing which data are published and which are omitted."""
        optional = {
            "names": "text arguments of your code, paths, and the names of hosts, "
            "users, accounts, partitions and modules",
            "errors": "error messages",
            "source": "the source code of your plug-ins and their modules",
        }
        lines = [
            "included: study settings, hardware, software versions, and tuning "
            "settings of the machine file",
            "left out: other environment values and launcher arguments, preambles, "
            "batch options, job scripts, logs",
        ]
        for name, data in optional.items():
            if not getattr(self, name):
                lines.append(f"left out without --include-{name}: {data}")
            else:
                lines.append(f"included: {data}; check them for secrets")
        return lines

    def text(self, text: str) -> str:
        """Return the published form of a message."""
        text = redact_text(text, keep_names=self.names)
        # A single word is a key or a keyword, even if a host has that name.
        return self.words(text) if " " in text else text

    def words(self, text: str) -> str:
        """Return a text with the published names of the hosts that it mentions."""
        return text if self.names else self.hosts.rename_words(text)

    def variable(self, name: str, value: str) -> str:
        """Return the published value of a variable that is swept."""
        return self.words(publish_swept_variable(name, value))

    def error(self, message: str) -> str:
        """Return the published form of a failed trial's error message."""
        return self.text(message) if self.errors else ERROR_WITHHELD

    def omission(self, reason: OmissionReason) -> OmissionReason:
        """Return the published form of the reason why a trial was omitted."""
        if not self.errors:
            reason = withhold_error(reason)
        return reason.reword(self.text(str(reason)))

    def trial(self, trial: Mapping[str, Any]) -> dict[str, Any]:
        """Return the published form of a trial, which has only hashes of its code."""
        flat = {} if self.names else read_stored_trial(trial).flat()
        published = self.settings(dict(trial) | {"sources": {}}, flat)
        for digest, source in trial.get("sources", {}).items():
            published["sources"][digest] = self._plugin(source)
        if env := trial.get("env"):
            published["env"] = {name: self.variable(name, env[name]) for name in env}
        return published

    def settings(
        self, table: Mapping[str, Any], flat: Mapping[str, Any], name: str = ""
    ) -> dict[str, Any]:
        """Return the published form of a table of the trial with `flat` settings."""
        number = None if self.names else partial(self.texts.publish, flat)
        return dict(redact_settings(table, name, keep_names=self.names, number=number))

    def _plugin(self, table: Mapping[str, Any]) -> Any:
        source = source_store.hash_texts(msgspec.convert(table, PluginSource))
        if not (self.names or self.source):  # a module's name is also its path
            hashes = enumerate(sorted((source.imports or {}).values()), 1)
            imports = {f"module{number}": value for number, value in hashes}
            source = PluginSource(source.place, source.text, source.imports and imports)
        return _map_strings(
            msgspec.to_builtins(source),
            lambda text: redact_setting("", text, keep_names=self.names),
        )

    def provenance(self, provenance: Mapping[str, Any]) -> dict[str, Any]:
        """Return the published part of a trace's provenance."""
        published = _select(self.with_hosts(provenance), self._provenance_keys)
        if isinstance(variables := provenance.get("environment"), Mapping):
            published["environment"] = select_tuning_variables(variables)
        return dict(_map_strings(published, self.text))

    def with_hosts(self, provenance: Mapping[str, Any]) -> Mapping[str, Any]:
        """Return a provenance with the published names of its hosts."""
        return provenance if self.names else self.hosts.rename_provenance(provenance)

    def provenance_facts(self, facts: Mapping[str, str]) -> dict[str, str]:
        """Return the published form of a flattened provenance."""
        return {
            key: self.text(text) if _is_listed(key, self._provenance_keys) else WITHHELD
            for key, text in facts.items()
        }

    def machine(self, machine: Mapping[str, Any]) -> dict[str, Any]:
        """Return the published form of a machine file, which remains valid."""
        published = _select(machine, self._machine_keys)
        published = _map_strings(published, self.text)
        if "links" in published and not self.names:
            published["links"] = self.hosts.rename_links(published["links"])
        if "slurm" in published:
            published["slurm"].setdefault("template", WITHHELD)
        if "launcher" in machine:
            published["launcher"] = _redact_launcher(machine["launcher"])
        published["env"] = {
            name: value if is_tuning_variable(name, value) else WITHHELD
            for name, value in machine.get("env", {}).items()
        }
        return dict(published)

    def machine_settings(self, settings: Mapping[str, str]) -> dict[str, str]:
        """Return the published form of `provenance.format_settings`."""
        published = {}
        for key, text in settings.items():
            name = key
            if key.startswith(LINK_PREFIX) and not self.names:
                name = LINK_PREFIX + self.hosts.rename(key.removeprefix(LINK_PREFIX))
            published[name] = self.machine_setting(key, text)
        return published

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
        is_public = section == "env" and is_tuning_variable(name, value)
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
        if "dsgd_interruptions" in published:
            stops = json.loads(published["dsgd_interruptions"])
            published["dsgd_interruptions"] = json.dumps([*map(self.with_hosts, stops)])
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


def _map_strings(value: Any, redact: Callable[[str], str]) -> Any:
    """Apply `redact` to every string of a JSON value, including keys."""
    if isinstance(value, str):
        return redact(value)
    if isinstance(value, Mapping):
        return {redact(key): _map_strings(item, redact) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [_map_strings(item, redact) for item in value]
    return value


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

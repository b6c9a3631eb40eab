"""Run the standard benchmark on emulated hosts with faults that it is not told about.

    python results/programs/planted_faults.py
    python results/programs/planted_faults.py CLUSTER FOLDER [--hosts LIST] [OPTION ...]

The first form runs a short job on every cluster, and writes the data file. It resumes
from build/planted-faults, whose finished jobs it diagnoses anew. The second runs one
job, on a host list such as "host[1,3,2,4]". Options of ``dsgd-bench run`` replace the
short job's choice of trials. Both forms need root.

The links have 100 Mbit/s. A job has three to six hosts with a fault, or three or four
without. It runs once, with four short trials, or eight if the fault begins halfway.
"""

import argparse
import csv
import json
import os
import shutil
import subprocess
import sys
import time
import tomllib
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from result_files import DATA, ROOT, markdown, read_rows

import dsgd_bench as db
from dsgd_bench.host.identity import expand_host_list
from dsgd_bench.io.hostlist import format_hostlist
from dsgd_bench.spec.ring_probe import PROBE_KEY

WORK = ROOT / "build" / "planted-faults"
FILE = "reference/planted-faults.csv"
EMULATION = ROOT / "jobs" / "emulate"
HOST_FILES = Path(__file__).resolve().with_name("planted_faults_hosts")
PREFIX = f"planted{os.getpid()}-"

LINK_MBITS, TRIALS, HEALTHY_JOBS = 100, 4, 20

MODEL = (
    "--set=benchmark.gradients=emulated",
    "--set=problem.dimension=65536",
    "--set=compute.seconds=0.04",
)
SHORT_JOB = (
    "--set=slowdown.kind=none",
    "--set=algorithm=[{kind='allreduce-bucketed', buckets=8}]",
    "--set=exclude=[]",
    "--set=study.budget.seconds=0.6",
)


@dataclass(frozen=True)
class Cluster:
    """Hosts, numbered from 1, with their faults and the findings that are `expected`.

    `paces` are factors on the gradient time, and the rates are in Mbit/s. These faults
    begin after `start` trials. Each of the `racks` has an `uplink` to the other hosts.
    The cable to the `far` hosts has a one-way `delay` in seconds, and a `loss`.
    The `crowded` hosts have one more rank. All gradient times scatter by `variation`.
    """

    expected: str = ""
    hosts: int = 4
    ranks_per_host: int = 1
    paces: Mapping[int, float] = field(default_factory=dict)
    send_rates: Mapping[int, int] = field(default_factory=dict)
    receive_rates: Mapping[int, int] = field(default_factory=dict)
    start: int = 0
    racks: Sequence[Sequence[int]] = ()
    uplink: int = LINK_MBITS // 2
    far: Sequence[int] = ()
    delay: float = 0.0
    loss: float = 0.0
    crowded: Sequence[int] = ()
    variation: float = 0.0


FAULTY = {
    "slow-link": Cluster("slow-link host3", send_rates={3: 10}, receive_rates={3: 10}),
    "slightly-slow-host": Cluster("slow-rank host2", paces={2: 1.3}),
    "slow-host": Cluster("slow-rank host3", paces={3: 2}),
    "slow-half": Cluster("slow-rank host[3-4]", paces={3: 1.3, 4: 1.3}),
    "slow-majority": Cluster("slow-rank host[1-2,4]", paces={1: 2, 2: 2, 4: 2}),
    "ordered-racks": Cluster("shared-uplink host[1-2] / host[3-4]", racks=[[3, 4]]),
    "interleaved-racks": Cluster("shared-uplink host[1,3] / host[2,4]", racks=[[2, 4]]),
    "slow-sender": Cluster("slow-link host2", send_rates={2: 25}),
    "packet-loss": Cluster("slow-link host4", far=[4], loss=0.05),
    "slow-from-halfway": Cluster(
        "slow-rank host2; slow-link host2",
        paces={2: 2},
        send_rates={2: 25},
        receive_rates={2: 25},
        start=TRIALS,
    ),
    "distant-host": Cluster("high-latency host3", far=[3], delay=0.01),
    "slow-receiver": Cluster("slow-link host1", hosts=5, receive_rates={1: 55}),
    "two-slow-links": Cluster(
        "slow-link host[2,4]",
        hosts=6,
        send_rates={2: 30, 4: 50},
        receive_rates={2: 30, 4: 50},
    ),
    "three-racks": Cluster(
        "shared-uplink host[1,4] / host[2,5] / host[3,6]",
        hosts=6,
        racks=[[2, 5], [3, 6]],
    ),
    "distant-site": Cluster("high-latency host[2,5]", hosts=5, far=[2, 5], delay=0.004),
    "two-ranks-per-host": Cluster(
        "slow-rank host1; slow-link host3",
        hosts=3,
        ranks_per_host=2,
        paces={1: 1.5},
        send_rates={3: 40},
    ),
}
HEALTHY = {
    f"healthy-{job + 1}": Cluster(
        hosts=3 + job % 2,
        crowded=((), (1,), (), (1, 2), (3,))[job % 5],
        variation=(0.0, 0.4, 1.0)[job % 3],
    )
    for job in range(HEALTHY_JOBS)
}
CLUSTERS = FAULTY | HEALTHY


def hosts_command(*arguments: object) -> list[str]:
    """Return a command of hosts.sh for the hosts of this process."""
    return [str(EMULATION / "hosts.sh"), "--prefix", PREFIX, *map(str, arguments)]


def configure_switch(arguments: str) -> None:
    """Run ``ip`` in the namespace that connects the hosts."""
    subprocess.run(["ip", "-n", f"{PREFIX}hub", *arguments.split()], check=True)


def limit_rate(namespace: str, device: str, mbits: int) -> None:
    """Limit the rate at which a device sends, with the queue that hosts.sh uses."""
    queue = f"dev {device} root tbf rate {mbits}mbit burst 8100 limit 262144"
    command = ["tc", "-n", PREFIX + namespace, "qdisc", "replace", *queue.split()]
    subprocess.run(command, check=True)


def add_switch(cable: str, hosts: Sequence[int]) -> None:
    """Move hosts to a new switch behind the devices `cable`0 and `cable`1."""
    configure_switch(f"link add br{cable} type bridge stp_state 0 forward_delay 0")
    configure_switch(f"link set br{cable} mtu 4000 up")
    configure_switch(f"link set {cable}0 mtu 4000 master br0 up")
    configure_switch(f"link set {cable}1 mtu 4000 master br{cable} up")
    for host in hosts:
        configure_switch(f"link set v{host} master br{cable}")


@contextmanager
def emulate(cluster: Cluster) -> Iterator[None]:
    """Create the hosts and switches of a cluster; remove them and their processes."""
    size = "-n", cluster.hosts, "--bandwidth", f"{LINK_MBITS}mbit"
    subprocess.run(hosts_command("up", *size), check=True)
    try:
        for index, rack in enumerate(cluster.racks):
            cable = f"rack{index}"
            configure_switch(f"link add {cable}0 type veth peer name {cable}1")
            add_switch(cable, rack)
            for end in range(2):
                limit_rate("hub", f"{cable}{end}", cluster.uplink)
        if cluster.far:
            for end in range(2):
                configure_switch(f"tuntap add up{end} mode tap")
            add_switch("up", cluster.far)
            relay = sys.executable, HOST_FILES / "cable.py", cluster.delay, cluster.loss
            subprocess.Popen(["ip", "netns", "exec", f"{PREFIX}hub", *map(str, relay)])
            time.sleep(2)
        yield
    finally:
        subprocess.run(hosts_command("down"), check=True)


def run_job(
    cluster: Cluster,
    folder: Path,
    hosts: Sequence[str] = (),
    options: Sequence[str] = (),
) -> float:
    """Run a job on some or all hosts; return its seconds, which `folder` keeps.

    A finished job is not repeated, and an interrupted one starts anew.
    """
    folder = folder.resolve()
    finished, flag = folder / "seconds.txt", folder / "PLANTED"
    if finished.exists():
        return float(finished.read_text())
    if (folder / "answer.txt").exists():
        shutil.rmtree(folder / "standard", ignore_errors=True)
    folder.mkdir(parents=True, exist_ok=True)
    flag.unlink(missing_ok=True)
    hosts = hosts or [f"host{index + 1}" for index in range(cluster.hosts)]
    crowded = {f"host{number}" for number in cluster.crowded}
    ranks = {host: cluster.ranks_per_host + (host in crowded) for host in hosts}
    (folder / "hosts").write_text("".join(f"{x}:{ranks[x]}\n" for x in hosts))
    machine = tomllib.loads((EMULATION / "hosts.toml").read_text("utf-8"))
    variables = os.environ | machine["env"]
    variables |= {
        "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
        "PYTHONPATH": f"{HOST_FILES}{os.pathsep}{ROOT}",
        "OMP_NUM_THREADS": "1",
        "PLANTED_PACES": json.dumps({f"host{k}": x for k, x in cluster.paces.items()}),
        "PLANTED_FLAG": str(flag),
    }
    if not options:
        options = *SHORT_JOB, f"--set=study.repeats={cluster.start + TRIALS}"
        variables["PLANTED_NO_FIGURES"] = "1"
    if cluster.variation:
        scatter = "distribution=lognormal", f"variation={cluster.variation}"
        options = *options, *(f"--set=compute.{setting}" for setting in scatter)
    launcher = "mpiexec", "-f", folder / "hosts", "-n", sum(ranks.values())
    benchmark = "dsgd-bench", "run", "standard", "--results", folder, *MODEL, *options
    command = hosts_command("run", "ctl", *launcher, *benchmark)
    with emulate(cluster), (folder / "answer.txt").open("w") as answer:
        started = time.monotonic()
        job = subprocess.Popen(command, env=variables, stdout=answer, stderr=answer)
        while job.poll() is None and len([*folder.glob("*/*/READY")]) < cluster.start:
            time.sleep(0.05)
        flag.touch()
        for host, mbits in cluster.send_rates.items():
            limit_rate(f"host{host}", "eth0", mbits)
        for host, mbits in cluster.receive_rates.items():
            limit_rate("hub", f"v{host}", mbits)
        if job.wait():
            sys.exit(f"the job failed: see {answer.name}")
        finished.write_text(f"{time.monotonic() - started:.1f}\n")
    return float(finished.read_text())


def evaluate(name: str) -> dict[str, object]:
    """Return a cluster's row of the data file, after running its job if necessary."""
    cluster = CLUSTERS[name]
    seconds = run_job(cluster, WORK / name)
    results = db.Results(WORK / name / "standard")
    found = []
    for finding in results.findings:
        groups = [finding.hosts] if finding.hosts else finding.groups
        found.append(f"{finding.fault} {' / '.join(map(format_hostlist, groups))}")
    runs = results.report.studies[0].rows
    probes = [run.provenance[PROBE_KEY] for run in runs if PROBE_KEY in run.provenance]
    return {
        "cluster": name,
        "hosts": cluster.hosts,
        "planted": cluster.expected,
        "found": "; ".join(found),
        "disturbed_trials": sum(run.times.disturbance is not None for run in runs),
        "probe_seconds": round(sum(probe["seconds"] for probe in probes), 2),
        "job_seconds": seconds,
    }


def measure() -> None:
    """Write the data file."""
    rows = []
    for name in CLUSTERS:
        rows.append(evaluate(name))
        print(*rows[-1].values(), sep=" | ", flush=True)
    with (DATA / FILE).open("w", encoding="utf-8") as file:
        writer = csv.DictWriter(file, list(rows[0]), lineterminator="\n")
        writer.writeheader()
        writer.writerows(rows)


def planted_faults_table() -> str:
    """Return how many jobs were diagnosed correctly, and which were not."""
    rows, lines = read_rows(FILE), []
    for title, names in ("with a fault", FAULTY), ("healthy", HEALTHY):
        jobs = [row for row in rows if row["cluster"] in names]
        wrong = [row["cluster"] for row in jobs if row["found"] != row["planted"]]
        right = f"{len(jobs) - len(wrong)} of {len(jobs)}"
        lines.append((title, right, ", ".join(wrong) or "none"))
    return markdown(("jobs", "exactly the right findings", "exceptions"), lines)


TABLES = (planted_faults_table,)


def main() -> None:
    """Run the one job that the command line names."""
    parser = argparse.ArgumentParser(usage=__doc__, allow_abbrev=False)
    parser.add_argument("cluster", choices=CLUSTERS)
    parser.add_argument("folder", type=Path)
    parser.add_argument("--hosts", type=expand_host_list, default=())
    chosen, options = parser.parse_known_args()
    run_job(CLUSTERS[chosen.cluster], chosen.folder, chosen.hosts, options)
    print((chosen.folder / "answer.txt").read_text("utf-8"))


if __name__ == "__main__":
    if sys.argv[1:]:
        main()
    else:
        measure()

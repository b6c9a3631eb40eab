"""SimGrid driver: reads flows as JSON from stdin and writes their times to a file.

It runs under the interpreter that has SimGrid, which may differ from the one that runs
the tests, so it does not import dsgd_bench. The network model is CM02 (max-min fair)
without TCP effects: no bandwidth or latency corrections and no reverse acknowledgment
traffic. Latencies are zero, because CM02 gives less bandwidth to flows with a higher
latency.
"""

import importlib
import json
import sys
from pathlib import Path

simgrid = importlib.import_module("simgrid")  # this folder has the same name

SETTINGS = (
    "network/model:CM02",
    "network/crosstraffic:0",
    "network/TCP-gamma:0",
    "network/weight-S:0",
)


def create_platform(request):
    """Create the hosts, the links, and a route between each pair of hosts."""
    zone = simgrid.NetZone.create_full_zone("cluster")
    hosts = [zone.create_host(f"node{k}", 1e9) for k in range(request["nodes"])]
    links = [
        zone.create_link(f"link{k}", rate).set_latency(0).seal()
        for k, rate in enumerate(request["links"])
    ]
    for source, target, route in request["routes"]:
        ends = hosts[source].netpoint, hosts[target].netpoint
        through = [simgrid.LinkInRoute(links[k]) for k in route]
        zone.add_route(*ends, None, None, through, False)
    zone.seal()
    return hosts, links


def run_flows(hosts, flows, ended):
    """Start each flow at its start time and record its completion time."""
    in_flight = []
    for source, target, size, start in flows:
        simgrid.this_actor.sleep_until(start)
        in_flight.append(simgrid.Comm.sendto_async(hosts[source], hosts[target], size))
    for flow in in_flight:
        flow.wait()
        ended.append(flow.finish_time)


def apply_bandwidth_changes(links, changes):
    """Apply the scheduled changes of link bandwidth."""
    for moment, number, rate in changes:
        simgrid.this_actor.sleep_until(moment)
        links[number].set_bandwidth(rate)


def main():
    engine = simgrid.Engine(["simgrid", *(f"--cfg={setting}" for setting in SETTINGS)])
    request = json.load(sys.stdin)
    hosts, links = create_platform(request)
    ended = []
    simgrid.Actor.create("all", hosts[0], run_flows, hosts, request["flows"], ended)
    simgrid.Actor.create(
        "changes", hosts[0], apply_bandwidth_changes, links, request["changes"]
    )
    engine.run()
    Path(sys.argv[1]).write_text(json.dumps(ended))


main()

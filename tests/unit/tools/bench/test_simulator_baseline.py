"""The minimal event loop that ``bench simulator`` uses as its baseline."""

import heapq

from dsgd_bench.tools.bench import simulator_baseline


def test_processes_one_event_per_worker_step_in_time_order(monkeypatch):
    times = []

    def replace_event(events, event):
        times.append(heapq.heapreplace(events, event)[0])

    monkeypatch.setattr(simulator_baseline, "heapreplace", replace_event)
    assert simulator_baseline.simulate_gossip(4, 8, 5, 0.02) > 0
    assert len(times) == 4 * 5
    assert times == sorted(times)

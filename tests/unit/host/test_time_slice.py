"""A thread's request for a short time slice changes nothing else."""

import os
from concurrent.futures import ThreadPoolExecutor

import pytest

from dsgd_bench.host.time_slice import set_time_slice


@pytest.mark.parametrize("policy", ["SCHED_OTHER", "SCHED_BATCH"])
def test_the_thread_keeps_its_policy_and_its_niceness(policy):
    def work():
        os.sched_setscheduler(0, getattr(os, policy), os.sched_param(0))
        os.setpriority(os.PRIO_PROCESS, 0, 19)
        set_time_slice(is_short=True)
        return os.sched_getscheduler(0), os.getpriority(os.PRIO_PROCESS, 0)

    with ThreadPoolExecutor(1) as pool:
        assert pool.submit(work).result() == (getattr(os, policy), 19)

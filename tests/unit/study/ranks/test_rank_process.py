"""Start-up checks and output lines of a rank's process."""

import pytest

from dsgd_bench.errors import ConfigError
from dsgd_bench.spec.machine import LinksSpec, Machine
from dsgd_bench.study.ranks import rank_process
from dsgd_bench.study.ranks.rank_process import check_links


def machine_with_links(*names):
    return Machine(links=LinksSpec(bandwidth=1e9, hosts=dict.fromkeys(names, 1e8)))


def test_rejects_links_for_a_host_without_ranks(monkeypatch):
    monkeypatch.delenv("SLURM_JOB_NODELIST", raising=False)
    check_links(
        machine_with_links("HOST1", "host2.site.org"), ["host1.site.org", "host2"]
    )
    with pytest.raises(ConfigError, match=r"lists host3, but .* host1, host2:"):
        check_links(machine_with_links("host1", "host3"), ["host1", "host1", "host2"])
    monkeypatch.setenv("SLURM_JOB_NODELIST", "host[1-4]")  # host3 is allocated but idle
    check_links(machine_with_links("host3"), ["host1", "host2"])


def test_evaluation_progress_line_round_trips(
    capfd: pytest.CaptureFixture[str],
) -> None:
    rank_process.print_evaluation_progress(16, 41)
    line = capfd.readouterr().err.rstrip("\n")
    assert rank_process.parse_evaluation_progress(line) == (16, 41)
    assert rank_process.parse_error_message(line) == "", "it ends no job"
    assert (
        rank_process.parse_evaluation_progress("dsgd-bench: rank 1 raised ValueError")
        is None
    )

"""Link bandwidths from machine files and provenance."""

import pytest

from dsgd_bench.config import read_machine
from dsgd_bench.errors import ConfigError
from dsgd_bench.host.links import HostLinks


@pytest.mark.usefixtures("few_figures")
def test_links_are_read_from_provenance_by_host():
    known = {"hosts": ["a", "b"], "links": {"rate": 2e8, "hosts": {"b": 2e7, "x": 1}}}
    result = HostLinks.of({"mpi": known})
    assert result is not None
    assert result.label == "200 Mbit/s, b 20 Mbit/s"
    assert result.uneven
    assert result.apart(2.5e6)[0, 1] == pytest.approx(1.0)  # 20 Mbit at 20 Mbit/s
    assert HostLinks.of({"hosts": ["a"], "links": {"rate": 0.0, "hosts": {}}}) is None
    assert HostLinks.of({"hosts": ["a"]}) is None


@pytest.mark.usefixtures("few_figures")
def test_machine_file_defines_links_and_rejects_invalid_bandwidths(tmp_path):
    path = tmp_path / "m.toml"
    path.write_text("[links]\nbandwidth = 200e6\nhosts = { host3 = 20e6 }\n")
    links = read_machine(path).links
    assert (links.bandwidth, links.hosts) == (200e6, {"host3": 20e6})
    for text in ("rate = 'fast'", "speed = 1.0", "hosts = { host3 = 0 }"):
        path.write_text(f"[links]\n{text}\n")
        with pytest.raises(ConfigError, match=r"links|speed"):
            read_machine(path)


def test_bandwidth_overrides_apply_to_matching_hosts():
    links = HostLinks(
        ("a.x.org", "b.x.org", "c"), 1e9, {"B": 1e8, "C.x.org": 1e7, "d": 1}
    )
    assert links.label == "1 Gbit/s, b.x.org 100 Mbit/s, c 10 Mbit/s"
    assert links.unknown == ["d"]
    assert links.apart(1e6 / 8)[0].tolist() == pytest.approx([0.0, 0.01, 0.1])
    both = HostLinks(("b.x.org", "b.y.org"), 1e9, {"b": 1e8, "b.x.org": 1e7})
    assert both.label == "1 Gbit/s, b.x.org 10 Mbit/s, b.y.org 100 Mbit/s"

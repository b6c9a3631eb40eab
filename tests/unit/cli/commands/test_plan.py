"""Output of the ``plan`` command."""

import pytest

from dsgd_bench.cli import dispatch
from tests.support.untrusted_text import write_ring_graph

STUDY_WITH_EXCLUSION = """
[study]
ranks = [2, 4]
budget = { seconds = 0.3 }

[problem]
kind = "softmax"

[[algorithm]]
kind = "allreduce"

[[exclude]]
when = { ranks = 4 }
reason = "see [/docs/limits] :b: <b>"
"""


def test_brackets_in_an_exclusion_reason_are_not_markup(tmp_path, capsys):
    (tmp_path / "x.toml").write_text(STUDY_WITH_EXCLUSION)
    assert dispatch.main(["plan", str(tmp_path / "x.toml")]) == 0
    assert "see [/docs/limits] :b: <b>\n" in capsys.readouterr().out


@pytest.mark.parametrize("name", ["x [/b] y", "run [old] a", "a:b.txt"])
def test_brackets_in_a_graph_name_are_not_markup(tmp_path, capsys, name):
    (tmp_path / "x.toml").write_text(STUDY_WITH_EXCLUSION)
    graph = write_ring_graph(tmp_path / name)
    argv = ["--set", "study.ranks=4", "--set", 'algorithm.kind="sgp"']
    argv += ["--set", f'algorithm.graph="{graph}"', "--set", "exclude=[]", "--verbose"]
    assert dispatch.main(["plan", str(tmp_path / "x.toml"), *argv]) == 0
    assert graph in capsys.readouterr().out


def test_a_study_sized_by_nodes_has_a_column_for_them(capsys):
    options = ["--nodes", "1,3", "--set", "algorithm.kind=allreduce", "--verbose"]
    assert dispatch.main(["plan", "smoke", "--machine", "slurm-cpu", *options]) == 0
    rows = [line.split() for line in capsys.readouterr().out.splitlines()]
    assert ["algorithm", "slowdown", "graph", "nodes", "ranks"] in [r[:5] for r in rows]
    sizes = [row[2:4] for row in rows if row[:2] == ["allreduce", "none"]]
    assert sizes == [["1", "2"], ["3", "6"]]

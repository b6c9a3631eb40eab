"""Graph files: parsing, and error messages with line numbers."""

from collections.abc import Callable
from pathlib import Path

import numpy as np
import pytest

from dsgd_bench import graphs
from dsgd_bench.errors import ConfigError
from dsgd_bench.graphs import Graph

STAR_AND_AN_EDGE = "# a star\n0 1\n1 0\n0 2 # outward\n2 0\n\n1 2\n"


@pytest.fixture
def load_edge_list(tmp_path: Path) -> Callable[..., Graph]:
    """Return a function that writes text to a file and loads it as a graph."""

    def read(text: str, size: int) -> Graph:
        (tmp_path / "edges.txt").write_text(text, encoding="utf-8")
        return graphs.make(f"file:{tmp_path / 'edges.txt'}", size)

    return read


def test_reads_directed_edges(load_edge_list: Callable[..., Graph]) -> None:
    graph = load_edge_list(STAR_AND_AN_EDGE, 3)
    assert graph.phases == (((1, 2), (0, 2), (0,)),)
    assert graph.directed
    np.testing.assert_allclose(graph.shares()[:, 1], 1 / 3)
    np.testing.assert_array_equal(graph.shares()[:, 2], [1 / 2, 0, 1 / 2])


def test_symmetric_edge_list_is_undirected(
    load_edge_list: Callable[..., Graph],
) -> None:
    graph = load_edge_list("0 1\n1 0\n1 2\n2 1\n2 0\n0 2\n", 3)
    assert not graph.directed
    assert graph.phases == graphs.make("complete", 3).phases


def test_reads_explicit_shares(load_edge_list: Callable[..., Graph]) -> None:
    graph = load_edge_list("0 2 0.25\n0 1 0.5\n1 0 0.75\n2 0 0.125\n", 3)
    expected = [[0.25, 0.75, 0.125], [0.5, 0.25, 0], [0.25, 0, 0.875]]
    np.testing.assert_array_equal(graph.shares(), expected)
    assert graph.directed, "unequal shares need push-sum although edges go both ways"


@pytest.mark.parametrize(
    "text",
    [
        "0 1 {}\n1 2 {}\n2 0 {}\n",  # networkx
        "0,1,{}\n1,2,{'color': '#ff0000', 'km': 3}\n2,0,{}\n",
        "0 1 {'weight': 1.0}\n1 2 {'weight': 1}\n2 0 {'weight': 1}\n",
        "0,1\r\n1, 2\r\n2 , 0 # last\r\n",
        'sep=;\n0;1;\n"1";"2";\n2;0;\n;;\n',
        "# to from\n### 1\n0\t1\n1 2 #NOTE!\n2\xa00\n",
        "0.000e+00 1.000e+00\n1.000e+00 2.000e+00\n2.000e+00 0.000e+00\n",  # NumPy
        ",source,target\n0,0,1\n1,1,2\n2,2,0\n",  # pandas
        ",0,1\n0,0,1\n1,1,2\n2,2,0\n",
        '"V1" "V2"\n"1" 0 1\n"2" 1 2\n"3" 2 0\n',  # R
        "A ring\nTo;From;Note\n1;0;a\n2;1;b\n0;2;c\n",
    ],
)
def test_exported_edge_lists_give_the_same_graph(load_edge_list, text):
    graph = load_edge_list(text, 3)
    assert graph.phases == (((1,), (2,), (0,)),)
    np.testing.assert_array_equal(graph.shares()[:, 0], [0.5, 0.5, 0])


@pytest.mark.parametrize(
    "text",
    [
        "0 1 {'weight': 0.25}\n1 0 {'km': 3, 'weight': np.float64(0.5)}\n",
        "0;1;0,25\n1;0;0,5\n",
        "0\t1\t0,25\n1\t0\t0,5\n",
        "source,target,weight\n0,1,0.25\n1,0,5E-01\n",
    ],
)
def test_exported_weights_are_shares(load_edge_list, text):
    np.testing.assert_array_equal(
        load_edge_list(text, 2).shares(), [[0.75, 0.5], [0.25, 0.5]]
    )


@pytest.mark.parametrize(
    "text", ["0 1 {}\n0 3 {}\n1 2 {}\n2 3 {}\n", "undirected\n0 1\n1 0\n1 2\n2 3\n3 0"]
)
def test_undirected_line_adds_reverse_edges(load_edge_list, text):
    assert load_edge_list(text, 4).phases == (((1, 3), (0, 2), (1, 3), (0, 2)),)


def test_path_may_contain_colons(tmp_path: Path) -> None:
    path = tmp_path / "a:b.txt"
    path.write_text("0 1\n1 0\n")
    assert graphs.make(f"file:{path}", 2).size == 2


INVALID_FILES = [
    ("0 1\n1\n", 2, ":2: '1' is not an edge: write FROM TO"),
    ("0 1\n1 x\n", 2, ":2: '1 x' is not an edge"),
    ("0 1 0.5 3\n", 2, ":1: '0 1 0.5 3' is not an edge"),
    ("0 1\n\n1 2 # far\n", 2, ":3: '1 2' names rank 2: use ranks from 0 to 1"),
    ("0 -1\n", 2, "names rank -1"),
    ("0 1\n1 1\n", 2, ":2: '1 1' is a self-loop"),
    ("0 1\n1 0\n0 1\n", 2, ":3: '0 1' is a duplicate edge"),
    ("0 1 0\n", 2, "above 0 and below 1"),
    ("0 1 nan\n", 2, ":1: '0 1 nan' is not an edge"),
    ("0 1\n1 0\n#N/A 1\n", 2, '"#N/A" at line 3 in column from'),
    ("0,1\n1,0\n#\xa1REF!,1\n", 2, "at line 3 in column from"),
    ("0\t1\t#DIV/0!\n1\t0\t#DIV/0!\n", 2, '"#DIV/0!" at line 1 in column share'),
    ("0 1.5\n", 2, '"1.5" at line 1 in column to, which is not an integer'),
    ("0,1,0,5\n", 2, ":1: '0,1,0,5' is not an edge"),
    ("0 1 {'weight': \n", 2, "is not an edge"),
    ("0 1 {'weight': 3}\n", 2, "above 0 and below 1"),
    ("from,to,w\n0,1,0.5\n1,0,0.5\n", 2, 'has a column "w"'),
    ("0 1\n0 2\n1 2\n", 3, "add the line 'undirected'"),
    ("0 1 1\n", 2, "above 0 and below 1"),
    ("0 1 0.5\n0 2 0.5\n", 3, ":2: '0 2 0.5' leaves no share for rank 0"),
    ("0 1 0.5\n1 0\n", 2, ":2: '1 0' differs from the lines above"),
    ("0 1\n", 2, "has no path from rank 1 to rank 0"),
    ("0 1\n1 0\n", 3, "has no path from rank 2 to rank 0"),
    ("", 2, "has no edges"),
]


@pytest.mark.parametrize(("text", "size", "expected_text"), INVALID_FILES)
def test_invalid_file_error_names_the_line(
    load_edge_list: Callable[..., Graph], text: str, size: int, expected_text: str
) -> None:
    with pytest.raises(ConfigError) as caught:
        load_edge_list(text, size)
    message = str(caught.value)
    assert expected_text in message
    assert "edges.txt" in message
    assert "\n" not in message


def test_reports_unreadable_file(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match=r"gone\.txt' cannot be read: No such file"):
        graphs.make(f"file:{tmp_path / 'gone.txt'}", 2)
    (tmp_path / "binary").write_bytes(b"\xff\x00")
    with pytest.raises(ConfigError, match="is not UTF-8 at line 1, column 1"):
        graphs.make(f"file:{tmp_path / 'binary'}", 2)

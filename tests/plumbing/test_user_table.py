"""Speeds, rates and cables are read as people and programs write tables."""

import pytest

from dsgd_bench.config import pinning
from dsgd_bench.errors import ConfigError


def read(folder, text, key=("slowdown", "speeds")):
    (folder / "table.csv").write_text(text)
    return pinning.pinned("table.csv", folder, key)


@pytest.mark.parametrize(
    "text",
    [
        "seconds, rank, factor\r\n0, 3, 1.5\t\r\n\r\n60, 3, 4",
        ",seconds,rank,factor\n0,0,3,1.5\n1,60,3,4\n",  # pandas
        '"","seconds","rank","factor"\n"1",0,3,1.5\n"2",60,3,4\n',  # R
        "Seconds;Rank;Factor;\n0;3;1.5;\n60;3;4;\n;;;\n",  # a spreadsheet
        "rank\tfactor\tseconds\n3\t1.5\t0\n3\t4\t60\n",
        '# node 3\nseconds,rank,factor,why\n0,3,1.5,"hot, throttled"\n60,3,4\n',
    ],
)
def test_the_form_of_a_table_changes_no_trial(tmp_path, text):
    assert read(tmp_path, text) == ["0,3,1.5", "60,3,4"]


def test_a_cable_needs_no_rate(tmp_path):
    found = read(tmp_path, "from,to,rate\n0,A\n1,A,\n", ("topology", "cables"))
    assert found == ["0,A", "1,A"]


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("", 'begins with ""'),
        ("seconds,rank,factor,rank\n0,1,2,3", "begins with"),
        ("seconds,rank,factor\n0,3,1,5", 'has "0,3,1,5": .* decimal point'),
        ("seconds,rank,factor,\n0,3,1,5", 'has "0,3,1,5": .* decimal point'),
        ("seconds;rank;factor\n0;3;1,500", 'has "0;3;1,500": .* decimal point'),
        pytest.param("1" * 200_000, "has .* save it as CSV", id="endless"),
    ],
)
def test_what_could_be_misread_is_refused(tmp_path, text, said):
    with pytest.raises(ConfigError, match=f"slowdown.speeds: table.csv {said}"):
        read(tmp_path, text)

"""Parsing of speed, bandwidth and link tables in the formats of common tools."""

import bz2
import gzip
import io
import lzma

import numpy as np
import pytest

from dsgd_bench.config import table_files
from dsgd_bench.errors import ConfigError
from dsgd_bench.fabric.virtual.link_graph import LinkGraph
from dsgd_bench.fabric.virtual.varying_bandwidth import RecordedBandwidths
from dsgd_bench.slowdowns.recorded import RecordedSlowdown
from dsgd_bench.spec.network import NetworkSpec, TopologySpec
from dsgd_bench.spec.trial import SlowdownSpec

SPEEDS, RATES, CABLES = "slowdown.speeds", "network.rates", "network.topology.cables"
PLAIN = "seconds,rank,factor\n0,3,1.5\n60,3,4\n"
ROWS = ["0,3,1.5", "60,3,4"]


def read(folder, content, key=SPEEDS, name="table.csv"):
    data = content if isinstance(content, bytes) else content.encode()
    (folder / name).write_bytes(data)
    return table_files.resolve(name, folder, key)


def values(rows):
    return [[float(cell) for cell in row.split(",")] for row in rows]


@pytest.mark.parametrize(
    "content",
    [
        "seconds, rank, factor\r\n0, 3, 1.5\t\r\n\r\n60, 3, 4",
        ",seconds,rank,factor\n0,0,3,1.5\n1,60,3,4\n",  # pandas
        "   seconds  rank  factor\n0        0     3     1.5\n1  60  3  4\n",
        '"","seconds","rank","factor"\n"1",0,3,1.5\n"2",60,3,4\n',  # R's write.csv
        '"";"seconds";"rank";"factor"\n"1";0;3;1,5\n"2";60;3;4\n',  # write.csv2
        '"seconds" "rank" "factor"\n"1" 0 3 1.5\n"7" 60 3 4\n',  # write.table
        "seconds\trank\tfactor\n1\t0\t3\t1.5\n2\t60\t3\t4\n",
        "Seconds;Rank;Factor;\n0;3;1.5;\n60;3;4;\n;;;\n",  # a spreadsheet
        'seconds,rank,factor\n0,3,"1,5"\n60,3,4\n',
        "rank\tfactor\tseconds\n3\t1.5\t0\n3\t4\t60\n",
        '# node 3\nseconds,rank,factor,why\n0,3,1.5,"hot, throttled"\n60,3,4\n',
        'seconds,rank,factor,why\n0,3,1.5,"hot,\n# very"\n60,3,4,#N/A\n',
        'why,seconds,rank,factor\n"two\nlines",0,3,1.5\n#N/A,60,3,4\n',
        'seconds,rank,factor,why\n0,3,1.5,"\n60,3,4,"\n',  # ditto marks
        "seconds,rank,factor\n0,3.0,1.5\n60,3e0,4\n",
        "#,seconds,rank,factor\n1,0,3,1.5\n2,60,3,4\n",
        f"sep=,\n{PLAIN}",
        f"Speeds of May,,\n,,\nExported,2024-05-03\n{PLAIN}",
        f"```csv\n{PLAIN}```\n",
        f"# rank,seconds,factor\n{PLAIN}#9,3,4\n########\n### 3\n#TODO!\n#A,B,1\n",
        "\ufeffseconds,rank,factor\n0,3,1.5\n\ufeffseconds,rank,factor\n60,3,4\n",
        PLAIN.replace("\n", "\r"),
        f"Mesur\xe9 \xe0 Lyon\n{PLAIN}",
        pytest.param(gzip.compress(PLAIN.encode()), id="gzip"),
        pytest.param(bz2.compress(PLAIN.encode()), id="bzip2"),
        pytest.param(lzma.compress(PLAIN.encode()), id="xz"),
    ],
)
def test_table_format_does_not_change_the_trial(tmp_path, content):
    assert read(tmp_path, content) == ROWS


@pytest.mark.parametrize("delimiter", [" ", ",", "\t"])
@pytest.mark.parametrize("comments", ["# ", ""])
def test_reads_savetxt_output_at_full_precision(tmp_path, delimiter, comments):
    table, text = [[0.1 + 0.2, 1, 4 / 3], [1e5, 2, 2]], io.StringIO()
    header = delimiter.join(["seconds", "rank", "factor"])
    np.savetxt(text, table, delimiter=delimiter, header=header, comments=comments)
    rows = read(tmp_path, text.getvalue())
    assert values(rows) == table
    slowdown = RecordedSlowdown(SlowdownSpec("recorded", speeds=tuple(rows)))
    assert (slowdown.at(0, 1, 0.3), slowdown.at(0, 1, 0.31)) == (1, 4 / 3)


@pytest.mark.parametrize(
    ("seconds", "rate"),
    [
        ("1200.5", "1.00E+09"),
        ("1200,5", "1,00E+09"),
        ("1.200,5", "1.000.000.000"),
        ("1,200.5", "1,000,000,000"),
        ("1,200.5", "1,00,00,00,000"),
        ("1\u202f200,500", "1\xa0000\xa0000\xa0000"),
        ("1'200.5", "1\u2019000\u2019000\u2019000"),
        ("\uff11200\uff0e5", "1 000 000 000"),
    ],
)
def test_numbers_are_read_in_any_locale(tmp_path, seconds, rate):
    rows = read(tmp_path, f"seconds;node;rate\n{seconds};1;{rate}\n", RATES)
    assert values(rows) == [[1200.5, 1, 1e9]]
    assert RecordedBandwidths(rows).last == 1200.5


def test_other_cells_resolve_an_ambiguous_number(tmp_path):
    rows = read(tmp_path, "seconds;rank;factor\n0;3;1,125\n0,5;3;2\n")
    assert rows == ["0,3,1.125", "0.5,3,2"]
    rows = read(tmp_path, "seconds;node;rate\n1.200;3;1.000.000\n", RATES)
    assert rows == ["1200,3,1000000"]


def test_an_unused_column_shows_the_decimal_mark_unless_it_may_be_a_date(tmp_path):
    text = "seconds;rank;factor;other\n0;3;{};{}\n"
    assert read(tmp_path, text.format("1,125", "61,5")) == ["0,3,1.125"]
    assert read(tmp_path, text.format("1.125", "61.5")) == ["0,3,1.125"]
    with pytest.raises(ConfigError, match="ambiguous"):
        read(tmp_path, text.format("1.125", "24.12"))


@pytest.mark.parametrize("encoding", ["cp1252", "utf-16", "utf-16-le", "utf-16-be"])
def test_another_encoding_is_rejected(tmp_path, encoding):
    with pytest.raises(ConfigError, match=r"line .*: save it as UTF-8"):
        read(tmp_path, "from,to\n0,Z\xfcrich\n".encode(encoding), CABLES)


def test_plain_numbers_keep_their_spelling_and_so_the_trial_id(tmp_path):
    rows = read(tmp_path, "seconds;node;rate\n060.50;03;10e+9\n1.200;1;1 000\n", RATES)
    assert rows == ["060.50,03,10e+9", "1.200,1,1000"]


def test_rows_in_a_study_may_have_any_number_that_float_reads():
    spec = SlowdownSpec("recorded", speeds=("1e-05, 1.0, 1.3333333333333333",))
    assert RecordedSlowdown(spec).at(0, 1, 1e-5) == 4 / 3


@pytest.mark.parametrize(
    "text",
    [
        "from,to,rate\n0,A\n1,A,\n",
        "from,to,rate\n0.0,A,NA\n1.0,A,NA\n",
        ",source,target\n0,0,A\n1,1,A\n",
        "Cables from nodes to switches\nfrom,to,note\n0,A,old\n1,A,new\n",
    ],
)
def test_link_bandwidth_is_optional(tmp_path, text):
    assert read(tmp_path, text, CABLES) == ["0,A", "1,A"]


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_switch_names_may_have_accents(tmp_path, encoding):
    text = "from,to,rate\n0\u20131,Z\xfcrich 1,2.5E+10\n"
    rows = read(tmp_path, text.encode(encoding), CABLES)
    cables = (*rows, "2,Zu\u0308rich1,1.0E+10")  # the same name, decomposed
    cabling = LinkGraph(NetworkSpec(topology=TopologySpec("cables", cables=cables)), 3)
    assert cabling.ports == [("Z\xfcrich1", rate) for rate in (25e9, 25e9, 1e10)]


@pytest.mark.parametrize("error", ["#N/A", "#DIV/0!", "#NV", "#\xa1VALOR!", "#####"])
@pytest.mark.parametrize("separator", ",;\t")
@pytest.mark.parametrize("column", range(3))
def test_spreadsheet_error_cell_is_not_a_comment(tmp_path, error, separator, column):
    for key, header in ((SPEEDS, "seconds,rank,factor"), (CABLES, "from,to,bandwidth")):
        cells = ["1", "3", "4000"]
        cells[column] = error
        text = f"{header}\n0,3,4000\n{','.join(cells)}\n".replace(",", separator)
        with pytest.raises(ConfigError, match=f'"{error}" at line 3 .* spreadsheet'):
            read(tmp_path, text, key)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "is empty"),
        ("0,3,4\n", 'begins with "0,3,4" and has no header'),
        ("time,rank,factor\n0,3,4\n", "begins with .* has no column seconds"),
        ("seconds,rank,factor\n", "has no rows below its header"),
        ("seconds,rank,factor,rank\n0,1,2,3", "has two columns named rank"),
        (f"0,1,2\n{PLAIN}", 'has the data "0,1,2" at line 1, above its header'),
        ("seconds,rank,factor\n0,3,1,5", 'has "0,3,1,5" at line 2.* decimal point'),
        ("seconds,rank,factor,\n0,3,1,5", 'has "0,3,1,5" at line 2.* decimal point'),
        ("seconds,rank,factor\n0,3,1,5\n1,3,2,5", 'has "0,3,1,5" at line 2'),
        ("seconds;rank;factor\n0;3;1,500", 'has "1,500" at line 2.* 1500 or 1.5'),
        ("seconds;rank;factor\n1.200;3;1,5", 'has "1.200" at line 2.* 1200 or 1.2'),
        ("seconds;rank;factor\n1.200;3;2", 'has "1.200" at line 2.* 1200 or 1.2'),
        ("seconds;rank;factor\n0.5;3;1,5", 'has "1,5" at line 2.* decimal mark'),
        (f"{PLAIN}1766700000,1,4", 'has "1766700000" at line 4.* Unix timestamps'),
        (f"{PLAIN}1.77E+12,1,4", 'has "1.77E.12" at line 4.* Unix timestamps'),
        (f"{PLAIN}14:00:00,1,4", 'has "14:00:00" at line 4 in column seconds'),
        (f"{PLAIN}-1,1,4", 'has "-1" at line 4 in column seconds'),
        (f"{PLAIN}nan,1,4", 'has "nan" at line 4.* not a finite number'),
        (f"{PLAIN}1,1,1 5", 'has "1 5" at line 4 in column factor'),
        (f"{PLAIN}1,1.5,4", 'has "1.5" at line 4 in column rank.* not an integer'),
        (f"{PLAIN}1,1,0.5", 'has "0.5" at line 4 in column factor.* from 1 to'),
        (f"{PLAIN}1,,4", "has a cell at line 4 in column rank, which is empty"),
        (f"{PLAIN}#N/A,#N/A,#N/A", 'has "#N/A" at line 4'),
        pytest.param("1" * 200_000, "has .* save it as CSV", id="endless"),
    ],
)
def test_rejects_ambiguous_tables(tmp_path, text, message):
    with pytest.raises(ConfigError, match=f"slowdown.speeds: table.csv {message}"):
        read(tmp_path, text)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("from,to,capacity\n0,A,1e9", 'column "capacity" at line 1 and no column'),
        ("from,to,rate (Gbit/s)\n0,A,10G", "and no column bandwidth"),
        ("from,to,rate\n01-Mar,A,1e9", '"01-Mar" at line 2.* ranges into dates'),
        (
            "from,to,rate\n0,A,25",
            '"25" at line 2 in column bandwidth.* bit/s from 1000',
        ),
        ('from,to,rate\n0,"A,B"', '"A,B" at line 2 in column to'),
    ],
)
def test_rejects_ambiguous_link_tables(tmp_path, text, message):
    with pytest.raises(ConfigError, match=message):
        read(tmp_path, text, CABLES)


def test_a_unix_timestamp_is_rejected_in_a_study_but_not_in_a_stored_trial():
    row = "1766700000,1,4"
    with pytest.raises(ConfigError, match="Unix timestamps"):
        table_files.resolve(row, None, SPEEDS)
    assert RecordedSlowdown(SlowdownSpec("recorded", speeds=(row,))).last == 1766700000


def test_a_file_name_may_have_a_comma(tmp_path):
    assert read(tmp_path, PLAIN, name="speeds, final.csv") == ROWS

"""Compressed data files are read, and binary files are identified by type."""

import bz2
import gzip
import io
import lzma
import pickle
import tarfile
import zipfile

import numpy as np
import pytest

from dsgd_bench import graphs
from dsgd_bench.config import table_files
from dsgd_bench.errors import ConfigError
from dsgd_bench.io import user_text
from dsgd_bench.problems import data, formats, text

LIBSVM = b"1 1:0.5 2:2\n0 2:1\n"
FLOAT = np.dtype(float)
PACKERS = [gzip.compress, bz2.compress, lzma.compress]

READERS = {
    "text": lambda path: text.load(str(path), 4),
    "libsvm": lambda path: data.load_file(path, FLOAT),
    "table": lambda path: table_files.resolve(str(path), None, "slowdown.speeds"),
    "edges": lambda path: graphs.make(f"file:{path}", 2),
}


def saved(save):
    buffer = io.BytesIO()
    save(buffer, np.ones(3))
    return buffer.getvalue()


def zipped(member):
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w") as archive:
        archive.writestr(member, "1")
    return buffer.getvalue()


BINARY = {
    "NumPy archive": saved(np.savez),
    "NumPy array": saved(np.save),
    "Excel workbook": zipped("[Content_Types].xml"),
    "ZIP archive": zipped("speeds.csv"),
    "tar archive": gzip.compress(tarfile.TarInfo("book.txt").tobuf()),
    "pickle": pickle.dumps([1.5]),
    "Parquet": b"PAR1\x15\x04\x15\0",
    "Zstandard": b"\x28\xb5\x2f\xfd\x04\x58",
}


@pytest.mark.parametrize(
    ("reader", "kind"),
    [
        (reader, kind)
        for reader in READERS
        for kind in BINARY
        if reader != "libsvm" or not kind.startswith(("NumPy", "Parquet"))  # both load
    ],
)
def test_error_names_the_binary_file_type(tmp_path, reader, kind):
    path = tmp_path / "data"
    path.write_bytes(BINARY[kind])
    with pytest.raises(ConfigError, match=f" is .*{kind}.*: (unpack|export)"):
        READERS[reader](path)


@pytest.mark.parametrize("reader", READERS)
@pytest.mark.parametrize("pack", PACKERS)
def test_a_truncated_compressed_file_is_rejected(tmp_path, reader, pack):
    path = tmp_path / "data"
    path.write_bytes(pack(LIBSVM * 99)[:-12])
    with pytest.raises(ConfigError, match="Compressed file ended"):
        READERS[reader](path)


@pytest.mark.parametrize("pack", PACKERS)
def test_a_compressed_text_is_read_up_to_the_limit(tmp_path, pack):
    path = tmp_path / "book"
    path.write_bytes(pack(b"abcd" * 100))
    np.testing.assert_array_equal(text.load(str(path), 4).inputs[0], [0, 1, 2, 3])
    with pytest.raises(ConfigError, match="more than 399 bytes when unpacked"):
        user_text.read_data(path, limit=399)


def test_accepts_text_that_starts_like_a_signature():
    assert user_text.decode(b"MATLAB is a language") == "MATLAB is a language"


@pytest.mark.parametrize(
    "content",
    [
        *(pytest.param(pack(LIBSVM), id=pack.__module__) for pack in PACKERS),
        LIBSVM,  # a browser has unpacked it and kept the name
        b"\xef\xbb\xbf" + LIBSVM.replace(b"\n", b"\r\n"),
        b"# caf\xe9\r" + LIBSVM.replace(b"\n", b"\r"),
    ],
)
def test_reads_libsvm_with_any_name_and_line_endings(tmp_path, content):
    path = tmp_path / "data.gz"
    path.write_bytes(content)
    rows, labels = formats.read_libsvm_rows(path, FLOAT)
    assert (rows.tolist(), labels.tolist()) == ([[0.5, 2], [0, 1]], [1, 0])


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (LIBSVM + b"#N/A 1:2\n", "line 3 .* #N/A is a spreadsheet error"),
        (LIBSVM + b"1 1:2 #REF!\n", "line 3 .* #REF! is a spreadsheet error"),
        (LIBSVM + b"1 1:0,5\n", 'line 3 is "1 1:0,5": use decimal points'),
        (b"label,x\n1,0.5\n", "line 1 .* this is CSV"),
        (b"\0\1\xff", "line 1 has binary data"),
        (LIBSVM.decode().encode("utf-16"), "is UTF-16: save it as UTF-8"),
        (LIBSVM.decode().encode("utf-16-le"), "is UTF-16: save it as UTF-8"),
    ],
)
def test_a_libsvm_error_names_its_line_and_cause(tmp_path, content, message):
    path = tmp_path / "data"
    path.write_bytes(content)
    with pytest.raises(formats.FormatError, match=message):
        formats.read_libsvm_rows(path, FLOAT)

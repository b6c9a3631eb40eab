"""Fuzz cases for the files that users share: bundles and archives."""

import hashlib
import io
import re
import shutil
import sqlite3
import tarfile
import tempfile
from contextlib import closing
from pathlib import Path
from random import Random

from dsgd_bench.tools.history.archive import COLUMNS
from dsgd_bench.trace import safe_read
from tests.fuzz import mutate
from tests.fuzz.cases import command, plain, stream

BUNDLE, ARCHIVE, SUMS = "toy.tar.gz", "archive.db", "toy/SHA256SUMS"
VALUES = (None, -1, 0, 1e308, float("inf"), "", "x", "{}", "[]", '{"a": 1}', b"\xff")
MEMBER_NAMES = (
    *(
        "toy/../x",
        "/x",
        "x",
        "other/x",
        "toy/report",
        "toy/README.md/x",
        "toy/\x1b[31m",
    ),
    *("toy/" + "x" * 300, "toy/results/a/b/READY", "toy/report/summary.csv/", SUMS),
)
MEMBER_TYPES = (tarfile.REGTYPE,) * 4 + (
    *(tarfile.SYMTYPE, tarfile.LNKTYPE, tarfile.DIRTYPE, tarfile.FIFOTYPE),
)

Members = dict[str, bytes]


def prepare(home: Path) -> None:
    """Bundle and archive the study of `cases.prepare`."""
    study = home / "results" / "toy"
    for words in (
        ("bundle", study, "--out", home / BUNDLE),
        ("verify", home / BUNDLE),
        ("archive", study, "--to", home / ARCHIVE),
    ):
        status, out, errors = command(*words)
        if status:
            raise RuntimeError(f"{words[0]} fails on undamaged input: {out}{errors}")


def bundle(home: Path, seed: int, number: int) -> str:
    """Damage a bundle's bytes, headers or members, and verify it."""
    random = stream(seed, "bundles", number)
    with tempfile.TemporaryDirectory(dir=home) as folder:
        path = Path(folder) / BUNDLE
        with tarfile.open(home / BUNDLE) as archive:
            members = {m.name: archive.extractfile(m).read() for m in archive}
        damage = random.choice((_bytes, _header, _member, _member, _member, _number))
        must_fail = damage(random, members, path)
        status, out, errors = command("verify", path)
    if status not in (0, 2, 3) or "\x1b" in out + errors:
        return f"{damage.__name__}: status {status}, {(out + errors)[-500:]!r}"
    if status == 0 and must_fail:
        return f"{damage.__name__}: verify passes although {must_fail}"
    return plain(status, out, errors)


def _pack(
    members: Members, path: Path, mode: str = "w", *extra: tarfile.TarInfo
) -> None:
    with tarfile.open(path, mode) as archive:
        for name, content in members.items():
            member = tarfile.TarInfo(name)
            member.size = len(content)
            archive.addfile(member, io.BytesIO(content))
        for member in extra:
            archive.addfile(member)


def _with_checksums(members: Members) -> Members:
    sums = "".join(
        f"{hashlib.sha256(content).hexdigest()}  {name.partition('/')[2]}\n"
        for name, content in members.items()
        if name != SUMS
    )
    return members | {SUMS: sums.encode()}


def _bytes(random: Random, members: Members, path: Path) -> str:
    _pack(members, path, random.choice(("w", "w:gz", "w:gz")))
    random.choice((mutate.flip, mutate.flip, mutate.cut, mutate.replace))(random, path)
    return ""  # padding and the time in a gzip header have no checksum


def _header(random: Random, members: Members, path: Path) -> str:
    extra = tarfile.TarInfo(random.choice(MEMBER_NAMES))
    extra.type, extra.linkname = random.choice(MEMBER_TYPES), "README.md"
    if not extra.isfile() or random.random() < 0.5:
        _pack(members, path, "w", extra)
        return "" if extra.isdir() else f"{extra.name} is not listed"
    _pack(_with_checksums(members | {extra.name: b""}), path)
    return ""


def _member(random: Random, members: Members, path: Path) -> str:
    """Damage one member, usually with checksums and a seal that match the damage."""
    name = random.choice(sorted(members))
    original, scratch = members.pop(name), path.with_name(Path(name).name)
    scratch.write_bytes(original)
    if name.endswith(".h5") and random.random() < 0.7:
        scratch.write_bytes(original[: -safe_read.SEAL_BYTES])
        random.choice((mutate.flip, mutate.edit))(random, scratch)
        safe_read.seal(scratch)
    else:
        random.choice((mutate.flip, mutate.cut, mutate.replace))(random, scratch)
    if scratch.is_file() and not scratch.is_symlink():
        members[name] = scratch.read_bytes()
    if name != SUMS and random.random() < 0.8:
        _pack(_with_checksums(members), path)
        return ""
    _pack(members, path)
    return f"{name} changed" if name != SUMS and members.get(name) != original else ""


def _number(random: Random, members: Members, path: Path) -> str:
    """Change one decimal number of the report, with matching checksums."""
    files = ("summary.csv", "summary.json", "report.md", "report.html")
    name = random.choice(["toy/README.md", *(f"toy/report/{each}" for each in files)])
    text = members[name]
    old = random.choice(list(re.finditer(rb"\d+\.\d+", text)))
    members[name] = text[: old.start()] + b"987.25" + text[old.end() :]
    _pack(_with_checksums(members), path)
    return f"{old[0].decode()} was changed in {name}"


def archive(home: Path, seed: int, number: int) -> str:
    """Damage an archive's bytes, values or journal; read it and add to it."""
    random = stream(seed, "archives", number)
    study = home / "results" / "toy"
    with tempfile.TemporaryDirectory(dir=home) as folder:
        path = Path(shutil.copy(home / ARCHIVE, folder))
        ways = (mutate.flip, mutate.flip, mutate.cut, mutate.replace, _journal)
        random.choice((*ways, _value, _value, _trial))(random, path)
        for words in (
            ("history", "--of", path),
            ("compare", path, study),
            ("archive", study, "--to", path),
        ):
            if wrong := plain(*command(*words)):
                return f"{words[0]}: {wrong}"
    return ""


def _value(random: Random, path: Path) -> None:
    with closing(sqlite3.connect(path)) as base, base:
        column = random.choice(list(COLUMNS))
        base.execute(f"UPDATE run SET {column} = ?", [random.choice(VALUES)])


def _trial(random: Random, path: Path) -> None:
    with closing(sqlite3.connect(path)) as base, base:
        (text,) = base.execute("SELECT trial FROM run").fetchone()
        old = random.choice(list(re.finditer(r'(?<=:)("[^"]*"|[\d.]+|null)', text)))
        new = random.choice(("0", "-1", "1e308", "1000000", '""', '"x"', "null", "[]"))
        edited = text[: old.start()] + new + text[old.end() :]
        base.execute("UPDATE run SET trial = ?", [edited])


def _journal(random: Random, path: Path) -> None:
    """Leave the files of a killed writer; sometimes damage its journal too."""
    journal = Path(f"{path}-journal")
    with closing(sqlite3.connect(path, isolation_level=None)) as base:
        base.execute("PRAGMA cache_size = 1")
        base.execute("BEGIN IMMEDIATE")
        base.execute("UPDATE run SET trial = zeroblob(200000)")
        contents = {each: each.read_bytes() for each in (path, journal)}
    for each, content in contents.items():
        each.write_bytes(content)
    if random.random() < 0.5:
        random.choice((mutate.flip, mutate.cut))(random, journal)

"""Reading of user-written text and TOML: encodings, size limits and syntax errors."""

import os
import threading
from contextlib import suppress
from pathlib import Path

import pytest

from dsgd_bench import config
from dsgd_bench.config.networks import resolve_network
from dsgd_bench.errors import ConfigError, TraceError
from dsgd_bench.graphs import make
from dsgd_bench.io import user_text
from dsgd_bench.spec import machine_profile
from dsgd_bench.spec.trial import ComputeSpec
from dsgd_bench.trial import gradient_time

STUDY = """
[study]
ranks = 2
budget = { steps = 3 }
[problem]
kind = "quadratic"
[algorithm]
kind = "allreduce"
"""


@pytest.fixture
def error_message(tmp_path):
    """Return a function that gives the error message for an invalid study."""

    def read(content: bytes | str, overrides=()) -> str:
        path = tmp_path / "study.toml"
        path.write_bytes(content if isinstance(content, bytes) else content.encode())
        with pytest.raises(ConfigError) as caught:
            config.read_study(path, overrides)
        message = str(caught.value)
        assert message.startswith(str(path))
        assert "\n" not in message
        assert len(message) < 500
        return message

    return read


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (STUDY.encode("utf-16"), "line 1, column 1 (byte 0xff): save it as UTF-8"),
        (STUDY.encode("utf-16-le"), "UTF-16 or a damaged file: save it as UTF-8"),
        (b"[study]\n# \xe9t\xe9\n", "not UTF-8 at line 2, column 3 (byte 0xe9)"),
        (b"[study]\nranks = 2\0\n", "a NUL character at line 2, column 10"),
        (
            b"#" * (user_text.MAX_FILE_BYTES + 1),
            f"it has more than {user_text.MAX_FILE_BYTES} bytes",
        ),
    ],
)
def test_error_names_the_wrong_encoding(error_message, content, message):
    assert message in error_message(content)


def test_accepts_a_utf_8_byte_order_mark(tmp_path):
    path = tmp_path / "study.toml"
    path.write_bytes(b"\xef\xbb\xbf" + STUDY.encode())
    assert len(config.read_study(path).trials) == 1


NINES = "9" * 5000

DEEP = "[" * 2000 + "]" * 2000


@pytest.mark.parametrize(
    ("line", "message"),
    [
        (
            f"seed = {NINES}",
            "a number with thousands of digits in study.seed at line 4",
        ),
        (f"seed = 0x{'f' * 5000}", "study.seed is a number with thousands of digits"),
        (f"zip = {DEEP}", "more than 20 levels deep in study.zip at line 4"),
        (f"zip = {'[' * 30}{']' * 30}", "more than 20 levels deep in study"),
        ("a." * 2000 + "b = 1", "more than 20 levels deep in study.a.a"),
        (f"{'k' * 5000} = 1", "a key of 5000 characters, kkkkk"),
        ("seed = 2020-01-01", 'study.seed is "2020-01-01" but must be an integer'),
        ("seed = 1.0e3", "study.seed is 1000.0 but must be an integer"),
    ],
)
def test_huge_numbers_and_deep_nesting_errors_name_the_key(
    error_message, line, message
):
    text = STUDY.replace("ranks = 2", f"ranks = 2\n{line}")
    assert message in error_message(text)


@pytest.mark.parametrize("change", [f"study.seed={NINES}", f"study.zip={DEEP}"])
def test_huge_number_in_an_override_error_names_the_key(error_message, change):
    assert f"the override {change[:20]}" in error_message(STUDY, [change])


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        (["study.ranks=100000000000000000000"], "study.ranks is 1000000000000"),
        (["study.repeats=1000000000"], "study.repeats is 1000000000 but must be"),
        (["study.seed=18446744073709551616"], "study.seed is 18446744073709551616"),
        (["measure.snapshots=1000000000"], "at least 3 and at most 10000"),
        (["compute={mode=\"emulated\",seconds=1.7e308}"], "compute.seconds is 1.7e"),
        (["compute={mode=\"emulated\",seconds=nan}"], "compute.seconds is NaN"),
        (["problem.kind=\"a\\u0000b\""], "problem.kind contains a NUL character"),
    ],
)  # fmt: skip
def test_out_of_range_error_states_both_limits(error_message, changes, message):
    assert message in error_message(STUDY, changes)


def test_rejects_a_sweep_of_a_billion_trials(error_message):
    thousand = list(range(1, 1001))
    changes = [
        f"optimizer.lr={thousand}",
        f"optimizer.weight_decay={thousand}",
        "study.repeats=1000",
    ]
    message = error_message(STUDY, changes)
    assert "the study has 1,000,000,000 trials" in message
    assert "optimizer.lr, optimizer.weight_decay, study.repeats = 1000" in message
    assert "limit is 10,000" in message


def test_rejects_too_many_combinations_of_alternatives(error_message):
    two = "[{kind = 'none'}, {kind = 'none'}]"
    tables = "\n".join(f"t{k} = {two}" for k in range(60))
    assert "more than 10^15 trials" in error_message(
        f"{STUDY}[problem.tables]\n{tables}\n"
    )


@pytest.mark.parametrize("kind", ["folder", "FIFO", "device"])
def test_rejects_special_files_without_blocking(tmp_path, kind):
    path = tmp_path / kind
    if kind == "folder":
        path.mkdir()
    elif kind == "FIFO":
        os.mkfifo(path)
    else:
        path = Path("/dev/zero")
    for read in (config.read_study, config.read_machine, machine_profile.read_profile):
        with pytest.raises(ConfigError, match=f"it is a {kind}, not a file"):
            read(path)
    with pytest.raises(ConfigError, match=f"it is a {kind}, not a file"):
        make(f"file:{path}", 4)
    spec = ComputeSpec(mode="resampled", trace=str(path))
    with pytest.raises(TraceError, match="gradient times cannot be sampled"):
        gradient_time.mean_seconds(spec)


def test_rejects_invalid_file_names(tmp_path):
    long = "a" * 300
    with pytest.raises(ConfigError, match="neither a file nor a network"):
        resolve_network(long, 4)
    machine = tmp_path / "machine.toml"
    machine.write_text(f'[slurm]\ntemplate = "{long}"\ntime = "9"\nranks_per_node = 1')
    with pytest.raises(ConfigError, match="folder has no such file"):
        config.read_machine(machine)
    with pytest.raises(ConfigError, match="File name too long"):
        config.read_study(tmp_path / long)


def read_through_pipe(content: bytes) -> str:
    """Read through a pipe, as with a shell's process substitution <(...)."""
    out, into = os.pipe()

    def write() -> None:
        with suppress(BrokenPipeError), os.fdopen(into, "wb") as pipe:
            pipe.write(content)

    writer = threading.Thread(target=write)
    writer.start()
    try:
        return user_text.read(Path(f"/dev/fd/{out}"))
    finally:
        os.close(out)
        writer.join()


def test_reads_a_shell_pipe_up_to_the_size_limit():
    assert read_through_pipe(STUDY.encode() * 1000) == STUDY * 1000
    with pytest.raises(ConfigError, match="it has more than"):
        read_through_pipe(b"#" * (2 * user_text.MAX_FILE_BYTES))


def test_idle_pipe_times_out(monkeypatch):
    monkeypatch.setattr(user_text, "PIPE_TIMEOUT_SECONDS", 0.05)
    out, into = os.pipe()
    with pytest.raises(ConfigError, match="no data received for"):
        user_text.read(Path(f"/dev/fd/{out}"))
    os.close(out)
    os.close(into)


@pytest.mark.parametrize("arguments", [
    ["simulate", "STUDY", "--seed", "18446744073709551616"],
    ["simulate", "STUDY", "--seed", NINES],
    ["simulate", "STUDY", "--ranks", "100000000000000000000"],
    ["simulate", "STUDY", "--ranks", "2,x"],
    ["run", "STUDY", "--ranks", "-1"],
    ["doctor", "-n", "100000000000000000000"],
    ["doctor", "-n", "0"],
    ["replay", "trace.h5", "--without-slow", NINES],
    ["bench", "average", "-i", "100000000000000000000"],
    ["bench", "average", "-m", "999999G"],
    ["bench", "average", "-m", NINES],
    ["bench", "recording", "--seconds", "inf"],
    ["bench", "recording", "-n", "100000000000000000000"],
    ["probe", "-i", NINES],
])  # fmt: skip
def test_rejects_huge_numbers_on_the_command_line(arguments, command, tmp_path):
    (tmp_path / "study.toml").write_text(STUDY)
    status, message = command(
        *(word.replace("STUDY", "study.toml") for word in arguments)
    )
    last = message.splitlines()[-1]
    assert status == 2
    assert arguments[-2] in last
    assert len(last) < 300
    assert sorted(p.name for p in tmp_path.iterdir()) == ["study.toml"]


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("[study]\rranks = 4\r", "carriage return"),
        ("```toml\n[study]\n```\n", "Markdown code fence"),
        ("[study]\r\nranks =\xa04\r\n", r"line 2.*U\+00A0 \(no-break space\)"),
        ("kind = \u201csoftmax\u201d", "left double quotation mark"),
        ("lr = 1e\u20133\n", "en dash"),
        ("partition = debug\n", "put text in quotes"),
        ("exclusive = True\n", "write true"),
        ("lr = 0,1 # tuned\n", "decimal point"),
        ('file = "C:\\data\\book.txt"\n', "single quotes"),
        ('name = "caf\xe9" 4\n', r"column \d+\)$"),
    ],
)
def test_toml_syntax_error_names_its_cause(text, cause):
    with pytest.raises(ConfigError, match=f"is not TOML: .*{cause}"):
        user_text.parse_toml(text)

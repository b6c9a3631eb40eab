"""Escaping of untrusted text for each output format."""

import pytest

from dsgd_bench.io import escape
from tests.support.untrusted_text import UNTRUSTED_TEXT, hidden_characters


@pytest.mark.parametrize(
    "sanitize",
    [escape.printable, escape.token, escape.markdown, escape.html, escape.csv_cell],
)
def test_escaped_text_has_no_hidden_characters_or_line_breaks(sanitize):
    escaped = sanitize(UNTRUSTED_TEXT)
    assert not hidden_characters(escaped)
    assert "\n" not in escaped
    assert "red" in escaped


def test_token_has_no_separators():
    assert escape.token("file:a b/x[1],\x1b\n2") == r"file:a_b/x_1_\x1b_2"


def test_markdown_escapes_html_links_and_emphasis():
    assert escape.markdown("<b>&amp;") == "&lt;b>&amp;amp;"
    assert escape.markdown("![x](y) `z` *w* a|b") == r"![x]\(y) \`z\` \*w\* a\|b"
    assert escape.markdown("0.5 [0.4, 0.6] max_steps") == "0.5 [0.4, 0.6] max_steps"


@pytest.mark.parametrize("text", ["=1+1", "+1", "-1", "@SUM(A1)"])
def test_csv_cell_is_never_a_formula(text):
    assert escape.csv_cell(text) == f"'{text}"
    assert escape.csv_cell(-1.5) == -1.5


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("Grüße, 漢字 🙂", "Grüße, 漢字 🙂"),
        ("a\nFOM loss 0 1", "a\\nFOM loss 0 1"),
        ("\x1b[2J", "\\x1b[2J"),
        ("\u202etxt.exe", "\\u202etxt.exe"),
        ("\udc80", "\\udc80"),
    ],
)
def test_printable_escapes_line_breaks_and_invisible_characters(text, shown):
    assert escape.printable(text) == shown

"""TOML syntax errors that editors and locales cause name their cause."""

import pytest

from dsgd_bench.errors import ConfigError
from dsgd_bench.io import user_text


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("[study]\rranks = 4\r", "carriage return"),
        ("```toml\n[study]\n```\n", "Markdown code fence"),
        ("[study]\r\nranks =\xa04\r\n", r"line 2.*U\+00A0 \(no-break space\)"),
        ("kind = \u201csoftmax\u201d", "left double quotation mark"),
        ("lr = 1e\u20133\n", "en dash"),
        ("lr = 0,1 # tuned\n", "decimal point"),
        ('file = "C:\\data\\book.txt"\n', "single quotes"),
        ('name = "caf\xe9" 4\n', r"column \d+\)$"),
    ],
)
def test_a_syntax_error_names_its_cause(text, cause):
    with pytest.raises(ConfigError, match=f"is not TOML: .*{cause}"):
        user_text.parse_toml(text)

"""Redaction of directories, URL credentials and logins."""

from dsgd_bench.io import redaction
from dsgd_bench.io.redaction import WITHHELD


def test_path_keeps_its_file_name_and_stays_distinct():
    first, second = (redaction.redact_path(f"/home/{u}/train.csv") for u in "ab")
    assert first != second
    assert first.endswith("/train.csv")
    assert "home" not in first


def test_url_loses_its_login_and_query():
    url = "https://me:secret@example.org/data?token=1"
    assert redaction.redact_credentials(url) == f"https://{WITHHELD}@example.org/data"


def test_secret_setting_is_withheld_even_if_names_are_kept():
    assert redaction.redact_setting("hf_token", "abc", keep_names=True) == WITHHELD
    assert redaction.redact_setting("tokens", "abc") == "abc"


def test_redacting_a_message_twice_changes_nothing():
    redacted = redaction.redact_text("ada@login1 cannot read /home/ada/x.csv")
    assert "ada" not in redacted
    assert redaction.redact_text(redacted) == redacted

"""A stored layout never changes under a released version."""

import pytest

from dsgd_bench.trace import checkpoint
from tests.integration.compat import layout_samples, layouts
from tests.integration.compat.record_layouts import with_layouts

RELEASES = {"9.1.0": False, "9.0.0": True}


@pytest.mark.slow
@pytest.mark.ci
@pytest.mark.parametrize("write", layout_samples.WITHOUT_TORCH)
def test_layouts_are_pinned(write):
    layouts.assert_pinned(write)


def test_every_format_is_pinned_at_its_version():
    pinned = {name: entry["version"] for name, entry in layouts.read_pinned().items()}
    assert layouts.CURRENT_VERSIONS.items() <= pinned.items(), (
        f"Give a new format a sample in layout_samples.py, and run: {layouts.COMMAND}"
    )


def pin(since, version=checkpoint.SCHEMA):
    return {"checkpoint": {"version": version, "since": since, "layout": ["rows"]}}


@pytest.mark.parametrize("layout", [["rows", "trained"], ["logged_rows"], []])
def test_a_released_layout_cannot_be_pinned_anew(layout):
    with pytest.raises(SystemExit, match=r"(?s)is released.*Increase its version"):
        with_layouts(pin("9.0.0"), {"checkpoint": layout}, RELEASES)
    message = layouts.find_mismatch("checkpoint", layout, pin("9.0.0"), RELEASES)
    assert "Increase its version" in message


@pytest.mark.parametrize("before", [pin("9.1.0"), pin("9.0.0", checkpoint.SCHEMA - 1)])
def test_an_unreleased_or_increased_version_is_pinned_anew(before):
    assert layouts.COMMAND in layouts.find_mismatch(
        "checkpoint", ["x"], before, RELEASES
    )
    after = with_layouts(before, {"checkpoint": ["x"]}, RELEASES)
    assert after == {"checkpoint": pin("9.1.0")["checkpoint"] | {"layout": ["x"]}}
    assert not layouts.find_mismatch("checkpoint", ["x"], after, RELEASES)


def test_the_next_release_freezes_an_unreleased_layout(tmp_path):
    changelog = tmp_path / "CHANGES.md"
    changelog.write_text("## [Unreleased]\n## [9.0.0] - 2030-01-01\n")
    pinned = pin("9.0.0", checkpoint.SCHEMA - 1)
    for layout in (["first"], ["second"]):
        releases = layouts.read_releases(changelog)
        pinned = with_layouts(pinned, {"checkpoint": layout}, releases)
    changelog.write_text(
        "## [Unreleased]\n## [9.0.1] - 2030-02-01\n## [9.0.0] - 2030-01-01\n"
    )
    with pytest.raises(SystemExit, match="is released"):
        with_layouts(pinned, {"checkpoint": []}, layouts.read_releases(changelog))

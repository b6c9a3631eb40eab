"""The schema of study files."""

from dsgd_bench.config import study_keys


def test_section_has_the_settings_of_the_given_kinds_only():
    assert "density" in study_keys.section_keys("algorithm", ["choco"])
    assert "density" not in study_keys.section_keys("algorithm", ["allreduce"])


def test_locates_a_misplaced_key_only_if_it_is_unique():
    assert study_keys.locate_key("snapshots") == "measure.snapshots"
    assert study_keys.locate_key("kind") == ""

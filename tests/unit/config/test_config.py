"""Valid study and machine files, and the error messages for invalid ones."""

from dsgd_bench.config import read_study
from dsgd_bench.config.identity import trial_id
from tests.support.config_studies import MINIMAL_STUDY, trial

# --- identity ---------------------------------------------------------------------


def test_id_is_twelve_hex_digits():
    assert len(trial_id(trial())) == 12
    int(trial_id(trial()), 16)


def test_id_depends_only_on_content(study, tmp_path):
    (first,) = study(MINIMAL_STUDY).trials
    reordered = """
    # a comment
    [algorithm]
    kind = "allreduce"
    [problem]
    batch = 32
    kind = "quadratic"
    conditioning = 10
    [study]
    budget = { steps = 10 }
    ranks = 4
    """
    (same,) = study(reordered).trials
    assert trial_id(same) == trial_id(first), (
        "order, defaults written out and 10 for 10.0"
    )
    (other,) = study(MINIMAL_STUDY, ["problem.batch=33"]).trials
    assert trial_id(other) != trial_id(first)
    renamed = tmp_path / "renamed.toml"
    renamed.write_text(MINIMAL_STUDY)
    assert trial_id(read_study(renamed).trials[0]) == trial_id(first)
    assert read_study(renamed).name == "renamed"


# --- refusals ---------------------------------------------------------------------

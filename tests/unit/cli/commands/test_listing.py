"""The ``list`` command."""

from dsgd_bench.cli.commands.listing import _study_summary


def test_study_summary_is_the_first_sentence_of_the_top_comment(tmp_path):
    path = tmp_path / "study.toml"
    path.write_text(
        "# Gossip at 0.5 s\n# per step. Takes an hour.\n[study]\n# Later.\n"
    )
    assert _study_summary(path) == "Gossip at 0.5 s per step."

"""Trial cards on the HTML page: settings that can be parsed back, and images."""

import base64
import io
import re
import tomllib

import matplotlib.image
import numpy as np
import pytest

from dsgd_bench import report
from dsgd_bench.config import read_study, to_toml
from dsgd_bench.report.figures import heat_map
from dsgd_bench.report.html import trial_cards
from tests.support import synthetic

FACTOR = 10.0


@pytest.mark.parametrize("name", ["smoke", "papers", "regimes", "slow-links"])
def test_settings_are_a_study_file_of_the_same_trial(name):
    for trial in read_study(name).trials[:3]:
        asked = trial.flat()
        (again,) = read_study(tomllib.loads(to_toml.text(asked))).trials
        assert again.flat() == asked | {"repeat": 0}


def test_settings_that_are_defaults_are_left_out():
    text = to_toml.text(synthetic.trial().flat())
    assert 'kind = "allreduce"' in text
    assert "momentum" not in text


@pytest.fixture(scope="module")
def cards(tmp_path_factory):
    """Return the cards of a trial with a slow worker, and of one that crashed."""
    folder = tmp_path_factory.mktemp("results") / "toy"
    for kind in ("asgd", "adpsgd"):
        toy = synthetic.run(synthetic.trial(kind, factor=FACTOR), moments=10)
        home = synthetic.save(toy, folder)
    (home / "READY").unlink()
    (home / "trace.h5").unlink()
    (home / "ERROR").write_text("rank 3 was killed")
    (study,) = report.read_report(folder).studies
    return {
        card.name.partition(",")[0]: card for card in trial_cards.build_cards(study)
    }


def test_a_card_says_how_to_repeat_the_trial_and_how_it_went(cards):
    card = cards["asgd"]
    again, timeline = card.commands.splitlines()
    assert again.startswith("dsgd-bench run ")
    assert again.endswith(f"{card.id}/trace.h5 --results again")
    assert timeline.startswith("dsgd-bench timeline ")
    assert card.outcome.startswith("reached the target after ")
    assert card.checks.endswith("checks fail")  # a toy trace lacks variables
    assert card.checks.startswith(f"{len(card.failures)} of ")


def test_bars_are_as_high_as_a_staleness_is_frequent(cards):
    """The slow worker's gradients are rare, and stale."""
    heights = re.findall(r"M(\S+) 1v-(\S+?)h", cards["asgd"].histogram)
    (fresh, most), (stale, least) = ((float(x), float(y)) for x, y in heights)
    assert fresh < stale < 1.0
    assert 0.0 < least < most == 1.0


def test_a_crashed_trial_has_its_settings_and_reason(cards):
    card = cards["adpsgd"]
    assert card.outcome == "crashed: rank 3 was killed"
    assert (card.commands, card.blocked, card.histogram, card.checks) == (
        "",
        "",
        "",
        "",
    )
    assert "factor = 10.0" in card.settings


def decode_pixels(shares):
    """Decode a PNG image into an array of shape (rows, columns, 4)."""
    content = base64.b64decode(heat_map.to_data_uri(shares).partition(",")[2])
    return matplotlib.image.imread(io.BytesIO(content))


def test_the_worker_that_runs_longest_is_seen_among_a_thousand():
    shares = np.full((1000, 5), np.nan)
    shares[:, 0] = shares[0] = 1.0
    assert decode_pixels(shares)[0, :, 3].tolist() == [1.0] * 5


def test_a_picture_is_brighter_where_more_time_was_blocked_and_clear_at_the_end():
    picture = decode_pixels(np.array([[0.0, 0.5, 1.0, np.nan]]))
    assert picture.shape == (1, 4, 4)
    brightness = picture[0, :3, :3].sum(axis=1)
    assert (np.diff(brightness) > 0.5).all()
    assert picture[0, :, 3].tolist() == [1.0, 1.0, 1.0, 0.0]


def test_thousands_of_workers_share_the_rows_of_a_picture():
    assert decode_pixels(np.zeros((1000, 5))).shape == (heat_map.MAX_ROWS, 5, 4)

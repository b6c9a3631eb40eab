"""The PNG heat map of blocked time."""

import base64
import io

import matplotlib.image
import numpy as np

from dsgd_bench.report.figures import heat_map


def decode_pixels(shares):
    """Decode a PNG image into an array of shape (rows, columns, 4)."""
    content = base64.b64decode(heat_map.to_data_uri(shares).partition(",")[2])
    return matplotlib.image.imread(io.BytesIO(content))


def test_longest_running_worker_is_visible_among_a_thousand():
    shares = np.full((1000, 5), np.nan)
    shares[:, 0] = shares[0] = 1.0
    assert decode_pixels(shares)[0, :, 3].tolist() == [1.0] * 5


def test_brightness_follows_blocked_time_and_finished_workers_are_clear():
    picture = decode_pixels(np.array([[0.0, 0.5, 1.0, np.nan]]))
    assert picture.shape == (1, 4, 4)
    brightness = picture[0, :3, :3].sum(axis=1)
    assert (np.diff(brightness) > 0.5).all()
    assert picture[0, :, 3].tolist() == [1.0, 1.0, 1.0, 0.0]


def test_thousands_of_workers_share_pixel_rows():
    assert decode_pixels(np.zeros((1000, 5))).shape == (heat_map.MAX_ROWS, 5, 4)

"""Generated images, and crop and flip augmentation."""

import numpy as np
import pytest

from dsgd_bench.problems import images as pictures
from dsgd_bench.problems.lenet import LeNet


@pytest.mark.slow
def test_generated_images_are_learnable() -> None:
    problem = LeNet(data="generated", samples=512, classes=4, augmentation=True)
    x = problem.initial()
    g = np.empty_like(x)
    random = np.random.default_rng(0)
    first = problem.evaluate([x])[0]
    for _ in range(60):
        problem.gradient(x, random.integers(512, size=64), g)
        x -= 0.02 * g
    last = problem.evaluate([x])[0]
    assert last.loss < 0.8 * first.loss


def test_transforms_depend_only_on_seed_and_batch() -> None:
    batch = np.array([4, 2, 9])
    draws = [np.zeros((3, 3), np.int64) for _ in range(4)]
    pictures.draw_transforms(1, batch, draws[0])
    pictures.draw_transforms(1, batch, draws[1])
    pictures.draw_transforms(2, batch, draws[2])
    pictures.draw_transforms(1, batch[::-1], draws[3])
    np.testing.assert_array_equal(draws[0], draws[1])
    assert (draws[0] != draws[2]).any()
    assert (draws[0] != draws[3]).any()
    many = np.zeros((3, 4000), np.int64)
    pictures.draw_transforms(1, np.arange(4000), many)
    assert set(many[0]) == set(many[1]) == set(range(-4, 5))
    assert set(many[2]) == {0, 1}


def test_shifted_image_is_a_crop_of_padded_image() -> None:
    random = np.random.default_rng(0)
    rows = random.random((2, 3 * 6 * 5))
    maps = np.full((3, 2, 6, 5), np.nan)
    shifted = np.array([[2, -4], [-1, 3], [0, 1]])
    pictures.copy_to_maps(rows, maps, shifted)
    images = rows.reshape(2, 3, 6, 5)
    for k, (dy, dx, flipped) in enumerate(shifted.T):
        image = images[k, :, :, ::-1] if flipped else images[k]
        padded = np.pad(image, [(0, 0), (4, 4), (4, 4)])
        window = padded[:, 4 - dy : 10 - dy, 4 - dx : 9 - dx]
        np.testing.assert_array_equal(maps[:, k], window)

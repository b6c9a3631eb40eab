"""The padded layout of feature maps, and the scratch arena."""

import numpy as np

from dsgd_bench.arrays import HOST
from dsgd_bench.problems.layers import FeatureMaps, MapShape, ScratchArena


def test_shifted_view_reads_zeros_beyond_the_image_border():
    maps = FeatureMaps(MapShape(2, 3, 4), 2, HOST, float)
    maps.pixels[...] = 1 + np.arange(maps.pixels.size).reshape(maps.pixels.shape)
    padded = np.pad(maps.pixels, ((0, 0), (0, 0), (1, 1), (1, 1)))
    for y, x in np.ndindex(3, 3):
        expected = padded[:, :, y : y + 3, x : x + 4]
        np.testing.assert_array_equal(maps.neighbors(y - 1, x - 1, 1), expected)


def test_zero_padding_keeps_the_pixels():
    maps = FeatureMaps(MapShape(2, 3, 4), 2, HOST, float)
    maps.flat[...] = 1
    maps.zero_padding(slice(None))
    assert maps.flat.sum() == maps.pixels.sum() == maps.pixels.size


def test_arena_fits_the_largest_request_and_returns_disjoint_arrays():
    arena = ScratchArena(HOST, np.float32)
    arena.reserve((2, 3), (4,))
    arena.reserve((5,))
    assert arena.nbytes == 40
    assert not np.shares_memory(*arena.take((2, 3), (4,)))

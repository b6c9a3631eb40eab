"""Neural network layers: backward passes compared with finite differences."""

from collections.abc import Callable
from typing import Literal

import numpy as np
import pytest

from dsgd_bench.arrays import HOST
from dsgd_bench.problems.layers import (
    BatchNorm,
    Convolution,
    Dense,
    FeatureMaps,
    Flatten,
    GlobalAveragePool,
    Layer,
    MapShape,
    NetworkBuilder,
    PooledConvolution,
    Shortcut,
    StridedConvolution,
)

STEP = 1e-6
SLOPE = 1e-7
"""Tolerance for central differences with step 1e-6 in double precision.

For values of order 1, the truncation error is 1e-12 and the rounding error 1e-10.
"""


class Bench:
    """A layer with input and output buffers that a test fills, reads and perturbs.

    A random linear function of the output replaces the rest of the network.
    """

    def __init__(self, seed: int = 0, count: int = 3) -> None:
        self.random = np.random.default_rng(seed)
        self.build = NetworkBuilder(count, HOST, np.dtype(np.float64))

    def maps(self, channels: int, height: int, width: int, pad: int = 1) -> FeatureMaps:
        return self.build.maps(MapShape(channels, height, width, pad))

    def fill(self, maps: FeatureMaps) -> None:
        maps.pixels[...] = self.random.standard_normal(maps.pixels.shape)


def slopes(value: Callable[[], float], array: np.ndarray) -> np.ndarray:
    """Return the finite-difference gradient of `value` with respect to a view."""
    result = np.empty(array.shape)
    for place in np.ndindex(array.shape):
        kept = array[place]
        array[place] = kept + STEP
        rise = value()
        array[place] = kept - STEP
        result[place] = (rise - value()) / (2 * STEP)
        array[place] = kept
    return result


def check(
    layer: Layer,
    x: np.ndarray,
    source: np.ndarray,
    output: np.ndarray,
    *,
    lend: Callable[[np.ndarray], None],
    grad_in: np.ndarray | None,
    restore: Callable[[], None] = lambda: None,
) -> None:
    """Compare `backward` with finite differences of `forward`.

    `source` and `output` are views of the layer's input and output, without padding.
    `lend` stores the output gradient where the layer reads it. `grad_in`, if given, is
    where the layer writes the gradient of `source`. `restore` resets the inputs that
    `forward` overwrites.
    """
    slope = np.random.default_rng(9).standard_normal(output.shape)

    def value() -> float:
        restore()
        layer.forward(x)
        return float(np.sum(slope * output))

    by_weights, by_source = slopes(value, x), slopes(value, source)
    value()
    lend(slope)
    g = np.full_like(x, np.nan)
    layer.backward(x, g)
    np.testing.assert_allclose(g, by_weights, rtol=0, atol=SLOPE)
    if grad_in is not None:
        np.testing.assert_allclose(grad_in, by_source, rtol=0, atol=SLOPE)


@pytest.mark.parametrize("size", [1, 3, 5])
@pytest.mark.parametrize(("height", "width"), [(4, 4), (3, 5), (1, 1)])
@pytest.mark.parametrize("accumulate", [False, True])
def test_a_convolution(size: int, height: int, width: int, accumulate: bool) -> None:
    bench = Bench()
    source, target, grad_in = (bench.maps(c, height, width, 2) for c in (2, 3, 2))
    part = bench.build.part((3, size**2 * 2))
    scratch = bench.build.scratch
    layer = Convolution(
        source, target, part, scratch, size=size, grad_in=grad_in, accumulate=accumulate
    )
    bench.fill(source)
    x = bench.random.standard_normal(part.stop)

    def lend(slope: np.ndarray) -> None:
        target.flat[...] = 0
        target.pixels[...] = slope
        grad_in.flat[...] = 1.0

    if accumulate:
        before = lend

        def lend(slope: np.ndarray) -> None:
            before(slope)
            grad_in.pixels[...] = 0.0

    check(layer, x, source.pixels, target.pixels, lend=lend, grad_in=grad_in.pixels)


def test_a_convolution_adds_to_what_is_there() -> None:
    bench = Bench()
    source, target, grad_in = (bench.maps(2, 3, 3) for _ in range(3))
    layers = [
        Convolution(
            source,
            target,
            slice(0, 36),
            bench.build.scratch,
            grad_in=grad_in,
            accumulate=accumulate,
        )
        for accumulate in (False, True)
    ]
    bench.fill(source)
    x, g = bench.random.standard_normal(36), np.empty(36)
    bench.fill(target)
    layers[0].backward(x, g)
    alone = grad_in.pixels.copy()
    grad_in.flat[...] = 5.0
    layers[1].backward(x, g)
    np.testing.assert_allclose(grad_in.pixels, alone + 5.0, rtol=1e-14)


def test_a_convolution_that_nobody_wants_an_input_gradient_of() -> None:
    bench = Bench()
    source, target = bench.maps(2, 3, 4), bench.maps(3, 3, 4)
    layer = Convolution(source, target, slice(0, 54), bench.build.scratch)
    bench.fill(source)
    x = bench.random.standard_normal(54)

    def lend(slope: np.ndarray) -> None:
        target.flat[...] = 0
        target.pixels[...] = slope

    check(layer, x, source.pixels, target.pixels, lend=lend, grad_in=None)


@pytest.mark.parametrize("size", [3, 5])
@pytest.mark.parametrize(("height", "width"), [(4, 4), (5, 3)])
def test_a_convolution_of_every_second_pixel(
    size: int, height: int, width: int
) -> None:
    bench = Bench()
    source, grad_in = bench.maps(2, height, width, 2), bench.maps(2, height, width, 2)
    target = bench.maps(3, -(-height // 2), -(-width // 2), 1)
    part, scratch = bench.build.part((3, size**2 * 2)), bench.build.scratch
    layer = StridedConvolution(
        source, target, part, scratch, stride=2, size=size, grad_in=grad_in
    )
    bench.fill(source)
    x = bench.random.standard_normal(part.stop)

    def lend(slope: np.ndarray) -> None:
        target.pixels[...] = slope
        grad_in.flat[...] = 0

    check(layer, x, source.pixels, target.pixels, lend=lend, grad_in=grad_in.pixels)


def test_a_convolution_is_the_sum_of_its_formula() -> None:
    bench = Bench()
    source, target = bench.maps(2, 4, 5), bench.maps(3, 4, 5)
    layer = Convolution(source, target, slice(0, 54), bench.build.scratch)
    bench.fill(source)
    x = bench.random.standard_normal(54)
    layer.forward(x)
    W = x.reshape(3, 3, 3, 2)
    expected = np.zeros_like(target.pixels)
    for o, c, n, y, z, dy, dx in np.ndindex(3, 2, 3, 4, 5, 3, 3):
        from_y, from_x = y + dy - 1, z + dx - 1
        if 0 <= from_y < 4 and 0 <= from_x < 5:
            expected[o, n, y, z] += (
                W[o, dy, dx, c] * source.pixels[c, n, from_y, from_x]
            )
    np.testing.assert_allclose(target.pixels, expected, rtol=0, atol=1e-14)


@pytest.mark.parametrize("shortcut", ["none", "identity", "half the size"])
def test_batch_normalization(shortcut: str) -> None:
    bench = Bench(seed=3)
    values, out, grad_out = (bench.maps(4, 2, 3) for _ in range(3))
    before, grad_in = grad_out, grad_out
    way = None
    if shortcut == "identity":
        before = bench.maps(4, 2, 3)
        way = Shortcut(before, grad_out)
    elif shortcut == "half the size":
        before, grad_in = bench.maps(3, 4, 5), bench.maps(3, 4, 5)
        way = Shortcut(before, grad_in, 2)
    layer = BatchNorm(values, out, grad_out, slice(0, 8), way)
    given = bench.maps(4, 2, 3)
    bench.fill(given)
    bench.fill(before)
    x = bench.random.standard_normal(8)

    def restore() -> None:
        values.flat[...] = 77.0  # a convolution leaves garbage in the padding
        values.pixels[...] = given.pixels

    def lend(slope: np.ndarray) -> None:
        grad_out.flat[...] = 77.0
        grad_out.pixels[...] = slope

    check(
        layer,
        x,
        given.pixels,
        out.pixels,
        lend=lend,
        grad_in=values.pixels,
        restore=restore,
    )
    edges = values.flat.sum() - values.pixels.sum()
    assert edges == pytest.approx(0.0, abs=1e-12)
    if way is None:
        return
    found = grad_in.pixels.copy()

    def value() -> float:
        restore()
        layer.forward(x)
        return float(np.sum(slope * out.pixels))

    slope = np.random.default_rng(9).standard_normal(out.pixels.shape)
    expected = slopes(value, before.pixels)
    np.testing.assert_allclose(found, expected, rtol=0, atol=SLOPE)


def test_statistics_are_exact_far_from_zero() -> None:
    """The variance is computed around the mean, which avoids cancellation."""
    builder = NetworkBuilder(8, HOST, np.dtype(np.float32))
    values, out, grad_out = (builder.maps(MapShape(2, 16, 16)) for _ in range(3))
    layer = BatchNorm(values, out, grad_out, slice(0, 4))
    random = np.random.default_rng(0)
    given = (1000 + random.standard_normal(values.pixels.shape)).astype(np.float32)
    values.pixels[...] = given
    layer.forward(np.array([1, 1, 0, 0], np.float32))
    exact = given.astype(np.float64)
    np.testing.assert_allclose(layer.mean, exact.mean(axis=(1, 2, 3)), rtol=1e-6)
    # rounding error of values near 1000 in single precision: 3e-5 of the deviation
    np.testing.assert_allclose(layer.variance, exact.var(axis=(1, 2, 3)), rtol=1e-4)


@pytest.mark.parametrize("kind", ["max", "average"])
@pytest.mark.parametrize("size", [1, 3, 5])
@pytest.mark.parametrize(("height", "width"), [(4, 4), (2, 6)])
def test_a_pooled_convolution(
    kind: Literal["max", "average"], size: int, height: int, width: int
) -> None:
    bench = Bench()
    source, grad_in = (bench.maps(2, height, width, 2) for _ in range(2))
    layer = PooledConvolution(
        bench.build, source, 3, size=size, grad_in=grad_in, kind=kind
    )
    bench.fill(source)
    x = bench.random.standard_normal(layer.part.stop)

    def lend(slope: np.ndarray) -> None:
        layer.grad_out.pixels[...] = slope

    check(layer, x, source.pixels, layer.out.pixels, lend=lend, grad_in=grad_in.pixels)


@pytest.mark.parametrize("size", [1, 3, 5])
def test_a_pooled_convolution_is_a_convolution_that_is_pooled(size: int) -> None:
    bench = Bench()
    source, target = bench.maps(2, 4, 6, 2), bench.maps(3, 4, 6, 2)
    pooled = PooledConvolution(bench.build, source, 3, size=size)
    bench.fill(source)
    x = bench.random.standard_normal(pooled.part.stop)
    plain = Convolution(source, target, slice(0, -3), bench.build.scratch, size=size)
    plain.forward(x)
    largest = target.pixels.reshape(3, 3, 2, 2, 3, 2).max(axis=(3, 5))
    expected = np.maximum(largest + x[-3:, None, None, None], 0)
    pooled.forward(x)
    np.testing.assert_allclose(pooled.out.pixels, expected, rtol=0, atol=1e-14)


def test_of_equal_pixels_the_first_takes_the_gradient() -> None:
    bench = Bench(count=1)
    source, grad_in = bench.maps(1, 2, 2), bench.maps(1, 2, 2)
    layer = PooledConvolution(bench.build, source, 1, size=1, grad_in=grad_in)
    source.pixels[...] = 2.0
    layer.grad_out.pixels[...] = 3.0
    x, g = np.ones(2), np.empty(2)
    layer.forward(x)
    layer.backward(x, g)
    assert grad_in.pixels.ravel().tolist() == [3, 0, 0, 0]
    assert g.tolist() == [6, 3]


@pytest.mark.parametrize("relu", [False, True])
def test_a_fully_connected_layer(relu: bool) -> None:
    bench = Bench()
    rows, out, grad_out, grad_in = (bench.build.rows(width) for width in (4, 5, 5, 4))
    layer = Dense(
        rows, out, slice(0, 25), grad_out=grad_out, grad_in=grad_in, relu=relu
    )
    rows[...] = bench.random.standard_normal(rows.shape)
    x = bench.random.standard_normal(25)

    def lend(slope: np.ndarray) -> None:
        grad_out[...] = slope

    check(layer, x, rows, out, lend=lend, grad_in=grad_in)


@pytest.mark.parametrize("layer_type", [Flatten, GlobalAveragePool])
def test_maps_become_rows(layer_type: type[Flatten] | type[GlobalAveragePool]) -> None:
    bench = Bench()
    values, grad_in = bench.maps(2, 3, 4), bench.maps(2, 3, 4)
    width = 24 if layer_type is Flatten else 2
    rows, row_errors = bench.build.rows(width), bench.build.rows(width)
    layer = layer_type(values, grad_in, rows, row_errors)
    bench.fill(values)

    def lend(slope: np.ndarray) -> None:
        row_errors[...] = slope

    x = np.empty(0)
    check(layer, x, values.pixels, rows, lend=lend, grad_in=grad_in.pixels)


def test_a_model_has_no_gaps_between_its_layers() -> None:
    builder = NetworkBuilder(1, HOST, np.dtype(np.float32))
    parts = [builder.part((3,)), builder.part(), builder.part((2, 2), (1,))]
    assert [(part.start, part.stop) for part in parts] == [(0, 3), (3, 3), (3, 8)]
    assert builder.dimension == 8
    assert builder.shapes == [(3,), (2, 2), (1,)]

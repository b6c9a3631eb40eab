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
GRADIENT_TOLERANCE = 1e-7
"""Tolerance for central differences with step 1e-6 in double precision.

For values of order 1, the truncation error is 1e-12 and the rounding error 1e-10.
"""


class LayerFixture:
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


def finite_differences(value: Callable[[], float], array: np.ndarray) -> np.ndarray:
    """Return the finite-difference gradient of `value` with respect to a view."""
    result = np.empty(array.shape)
    for index in np.ndindex(array.shape):
        original = array[index]
        array[index] = original + STEP
        rise = value()
        array[index] = original - STEP
        result[index] = (rise - value()) / (2 * STEP)
        array[index] = original
    return result


def check_backward(
    layer: Layer,
    x: np.ndarray,
    source: np.ndarray,
    output: np.ndarray,
    *,
    set_grad_out: Callable[[np.ndarray], None],
    grad_in: np.ndarray | None,
    restore: Callable[[], None] = lambda: None,
) -> None:
    """Compare `backward` with finite differences of `forward`.

    `source` and `output` are views of the layer's input and output, without padding.
    `set_grad_out` stores the output gradient where the layer reads it. `grad_in`, if
    given, is where the layer writes the gradient of `source`. `restore` resets the
    inputs that `forward` overwrites.
    """
    upstream = np.random.default_rng(9).standard_normal(output.shape)

    def value() -> float:
        restore()
        layer.forward(x)
        return float(np.sum(upstream * output))

    expected_grad_weights, expected_grad_in = (
        finite_differences(value, x),
        finite_differences(value, source),
    )
    value()
    set_grad_out(upstream)
    g = np.full_like(x, np.nan)
    layer.backward(x, g)
    np.testing.assert_allclose(
        g, expected_grad_weights, rtol=0, atol=GRADIENT_TOLERANCE
    )
    if grad_in is not None:
        np.testing.assert_allclose(
            grad_in, expected_grad_in, rtol=0, atol=GRADIENT_TOLERANCE
        )


@pytest.mark.parametrize("size", [1, 3, 5])
@pytest.mark.parametrize(("height", "width"), [(4, 4), (3, 5), (1, 1)])
@pytest.mark.parametrize("accumulate", [False, True])
def test_backward_matches_finite_differences(
    size: int, height: int, width: int, accumulate: bool
) -> None:
    fixture = LayerFixture()
    source, target, grad_in = (fixture.maps(c, height, width, 2) for c in (2, 3, 2))
    part = fixture.build.part((3, size**2 * 2))
    scratch = fixture.build.scratch
    layer = Convolution(
        source, target, part, scratch, size=size, grad_in=grad_in, accumulate=accumulate
    )
    fixture.fill(source)
    x = fixture.random.standard_normal(part.stop)

    def set_grad_out(upstream: np.ndarray) -> None:
        target.flat[...] = 0
        target.pixels[...] = upstream
        grad_in.flat[...] = 1.0

    if accumulate:
        before = set_grad_out

        def set_grad_out(upstream: np.ndarray) -> None:
            before(upstream)
            grad_in.pixels[...] = 0.0

    check_backward(
        layer,
        x,
        source.pixels,
        target.pixels,
        set_grad_out=set_grad_out,
        grad_in=grad_in.pixels,
    )


def test_accumulates_input_gradient() -> None:
    fixture = LayerFixture()
    source, target, grad_in = (fixture.maps(2, 3, 3) for _ in range(3))
    layers = [
        Convolution(
            source,
            target,
            slice(0, 36),
            fixture.build.scratch,
            grad_in=grad_in,
            accumulate=accumulate,
        )
        for accumulate in (False, True)
    ]
    fixture.fill(source)
    x, g = fixture.random.standard_normal(36), np.empty(36)
    fixture.fill(target)
    layers[0].backward(x, g)
    overwritten = grad_in.pixels.copy()
    grad_in.flat[...] = 5.0
    layers[1].backward(x, g)
    np.testing.assert_allclose(grad_in.pixels, overwritten + 5.0, rtol=1e-14)


def test_backward_without_input_gradient() -> None:
    fixture = LayerFixture()
    source, target = fixture.maps(2, 3, 4), fixture.maps(3, 3, 4)
    layer = Convolution(source, target, slice(0, 54), fixture.build.scratch)
    fixture.fill(source)
    x = fixture.random.standard_normal(54)

    def set_grad_out(upstream: np.ndarray) -> None:
        target.flat[...] = 0
        target.pixels[...] = upstream

    check_backward(
        layer, x, source.pixels, target.pixels, set_grad_out=set_grad_out, grad_in=None
    )


@pytest.mark.parametrize("size", [3, 5])
@pytest.mark.parametrize(("height", "width"), [(4, 4), (5, 3)])
def test_strided_backward_matches_finite_differences(
    size: int, height: int, width: int
) -> None:
    fixture = LayerFixture()
    source, grad_in = (
        fixture.maps(2, height, width, 2),
        fixture.maps(2, height, width, 2),
    )
    target = fixture.maps(3, -(-height // 2), -(-width // 2), 1)
    part, scratch = fixture.build.part((3, size**2 * 2)), fixture.build.scratch
    layer = StridedConvolution(
        source, target, part, scratch, stride=2, size=size, grad_in=grad_in
    )
    fixture.fill(source)
    x = fixture.random.standard_normal(part.stop)

    def set_grad_out(upstream: np.ndarray) -> None:
        target.pixels[...] = upstream
        grad_in.flat[...] = 0

    check_backward(
        layer,
        x,
        source.pixels,
        target.pixels,
        set_grad_out=set_grad_out,
        grad_in=grad_in.pixels,
    )


def test_forward_matches_formula() -> None:
    fixture = LayerFixture()
    source, target = fixture.maps(2, 4, 5), fixture.maps(3, 4, 5)
    layer = Convolution(source, target, slice(0, 54), fixture.build.scratch)
    fixture.fill(source)
    x = fixture.random.standard_normal(54)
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
def test_batch_norm_backward_matches_finite_differences(shortcut: str) -> None:
    fixture = LayerFixture(seed=3)
    values, out, grad_out = (fixture.maps(4, 2, 3) for _ in range(3))
    before, grad_in = grad_out, grad_out
    residual = None
    if shortcut == "identity":
        before = fixture.maps(4, 2, 3)
        residual = Shortcut(before, grad_out)
    elif shortcut == "half the size":
        before, grad_in = fixture.maps(3, 4, 5), fixture.maps(3, 4, 5)
        residual = Shortcut(before, grad_in, 2)
    layer = BatchNorm(values, out, grad_out, slice(0, 8), residual)
    given = fixture.maps(4, 2, 3)
    fixture.fill(given)
    fixture.fill(before)
    x = fixture.random.standard_normal(8)

    def restore() -> None:
        values.flat[...] = 77.0  # a convolution leaves garbage in the padding
        values.pixels[...] = given.pixels

    def set_grad_out(upstream: np.ndarray) -> None:
        grad_out.flat[...] = 77.0
        grad_out.pixels[...] = upstream

    check_backward(
        layer,
        x,
        given.pixels,
        out.pixels,
        set_grad_out=set_grad_out,
        grad_in=values.pixels,
        restore=restore,
    )
    edges = values.flat.sum() - values.pixels.sum()
    assert edges == pytest.approx(0.0, abs=1e-12)
    if residual is None:
        return
    actual = grad_in.pixels.copy()

    def value() -> float:
        restore()
        layer.forward(x)
        return float(np.sum(upstream * out.pixels))

    upstream = np.random.default_rng(9).standard_normal(out.pixels.shape)
    expected = finite_differences(value, before.pixels)
    np.testing.assert_allclose(actual, expected, rtol=0, atol=GRADIENT_TOLERANCE)


def test_statistics_are_accurate_for_large_means() -> None:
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
def test_pooled_backward_matches_finite_differences(
    kind: Literal["max", "average"], size: int, height: int, width: int
) -> None:
    fixture = LayerFixture()
    source, grad_in = (fixture.maps(2, height, width, 2) for _ in range(2))
    layer = PooledConvolution(
        fixture.build, source, 3, size=size, grad_in=grad_in, kind=kind
    )
    fixture.fill(source)
    x = fixture.random.standard_normal(layer.part.stop)

    def set_grad_out(upstream: np.ndarray) -> None:
        layer.grad_out.pixels[...] = upstream

    check_backward(
        layer,
        x,
        source.pixels,
        layer.out.pixels,
        set_grad_out=set_grad_out,
        grad_in=grad_in.pixels,
    )


@pytest.mark.parametrize("size", [1, 3, 5])
def test_fused_layer_equals_convolution_then_pooling(size: int) -> None:
    fixture = LayerFixture()
    source, target = fixture.maps(2, 4, 6, 2), fixture.maps(3, 4, 6, 2)
    pooled = PooledConvolution(fixture.build, source, 3, size=size)
    fixture.fill(source)
    x = fixture.random.standard_normal(pooled.part.stop)
    plain = Convolution(source, target, slice(0, -3), fixture.build.scratch, size=size)
    plain.forward(x)
    largest = target.pixels.reshape(3, 3, 2, 2, 3, 2).max(axis=(3, 5))
    expected = np.maximum(largest + x[-3:, None, None, None], 0)
    pooled.forward(x)
    np.testing.assert_allclose(pooled.out.pixels, expected, rtol=0, atol=1e-14)


def test_max_pooling_ties_go_to_first_pixel() -> None:
    fixture = LayerFixture(count=1)
    source, grad_in = fixture.maps(1, 2, 2), fixture.maps(1, 2, 2)
    layer = PooledConvolution(fixture.build, source, 1, size=1, grad_in=grad_in)
    source.pixels[...] = 2.0
    layer.grad_out.pixels[...] = 3.0
    x, g = np.ones(2), np.empty(2)
    layer.forward(x)
    layer.backward(x, g)
    assert grad_in.pixels.ravel().tolist() == [3, 0, 0, 0]
    assert g.tolist() == [6, 3]


@pytest.mark.parametrize("relu", [False, True])
def test_dense_backward_matches_finite_differences(relu: bool) -> None:
    fixture = LayerFixture()
    rows, out, grad_out, grad_in = (fixture.build.rows(width) for width in (4, 5, 5, 4))
    layer = Dense(
        rows, out, slice(0, 25), grad_out=grad_out, grad_in=grad_in, relu=relu
    )
    rows[...] = fixture.random.standard_normal(rows.shape)
    x = fixture.random.standard_normal(25)

    def set_grad_out(upstream: np.ndarray) -> None:
        grad_out[...] = upstream

    check_backward(layer, x, rows, out, set_grad_out=set_grad_out, grad_in=grad_in)


@pytest.mark.parametrize("layer_type", [Flatten, GlobalAveragePool])
def test_flatten_and_global_average_match_finite_differences(
    layer_type: type[Flatten] | type[GlobalAveragePool],
) -> None:
    fixture = LayerFixture()
    values, grad_in = fixture.maps(2, 3, 4), fixture.maps(2, 3, 4)
    width = 24 if layer_type is Flatten else 2
    rows, grad_rows = fixture.build.rows(width), fixture.build.rows(width)
    layer = layer_type(values, grad_in, rows, grad_rows)
    fixture.fill(values)

    def set_grad_out(upstream: np.ndarray) -> None:
        grad_rows[...] = upstream

    x = np.empty(0)
    check_backward(
        layer, x, values.pixels, rows, set_grad_out=set_grad_out, grad_in=grad_in.pixels
    )


def test_layer_slices_are_contiguous() -> None:
    builder = NetworkBuilder(1, HOST, np.dtype(np.float32))
    parts = [builder.part((3,)), builder.part(), builder.part((2, 2), (1,))]
    assert [(part.start, part.stop) for part in parts] == [(0, 3), (3, 3), (3, 8)]
    assert builder.dimension == 8
    assert builder.shapes == [(3,), (2, 2), (1,)]

"""SGD steps on the host, fused with the conversions of 16-bit gossip.

Each is one pass over memory: a C kernel for bfloat16, or else separate kernels on
cache-sized blocks, with the same bits. Q(x) is x rounded to 16 bits.
"""

from typing import NamedTuple

import numpy as np

from dsgd_bench.arrays import Array, SgdRule, blocks
from dsgd_bench.arrays.compiled import host_kernels
from dsgd_bench.arrays.gossip_step import SgdStep
from dsgd_bench.arrays.host_codecs import Bytes
from dsgd_bench.arrays.sixteen_bit import SixteenBitFormat, byte_range

_NO_STEP = np.empty(0), np.empty(0), *SgdRule(0.0)
"""The gradient, velocity and rule with which a kernel leaves out the SGD step."""


class PushedShare(NamedTuple):
    """Push-sum's exchange with one peer, in which a rank sends `fraction` of its sum.

    `weight` includes the weight that has arrived.
    """

    arrived: Bytes | None
    sent: Bytes
    weight: float
    fraction: float


def published_step(form: SixteenBitFormat, step: SgdStep, published: Bytes) -> None:
    """Compute ``x <- x - Q(x) + published``, take `step`, and publish Q(x)."""
    arguments = step.kernel_arguments
    if form.is_compiled and host_kernels.published_bfloat16_step(*arguments, published):
        return
    for part in blocks(step.x):
        x, encoded = step.x[part], published[byte_range(part)]
        form.replace_rounded(x, encoded)
        step.apply_to_block(part)
        form.encode(x, encoded)


def push_step(
    form: SixteenBitFormat, step: SgdStep, share: PushedShare, z: Array
) -> None:
    """Take `step`, and then act like `push_share`."""
    arrived, sent, weight, fraction = share
    if form.is_compiled and arrived is not None:
        arguments = *step.kernel_arguments, z, arrived, sent, weight, fraction
        if host_kernels.push_bfloat16_step(*arguments):
            return
    for part in blocks(step.x):
        step.apply_to_block(part)
        _push_block(form, step.x, share, z, part)


def push_share(form: SixteenBitFormat, x: Array, share: PushedShare, z: Array) -> None:
    """Add any arrival to `x`, set ``z <- x / weight``, and extract the share."""
    arrived, sent, weight, fraction = share
    if form.is_compiled and arrived is not None:
        arguments = x, *_NO_STEP, z, arrived, sent, weight, fraction
        if host_kernels.push_bfloat16_step(*arguments):
            return
    for part in blocks(x):
        _push_block(form, x, share, z, part)


def _push_block(
    form: SixteenBitFormat, x: Array, share: PushedShare, z: Array, part: slice
) -> None:
    block, position = x[part], byte_range(part)
    if share.arrived is not None:
        form.add(share.arrived[position], 1.0, block)
    np.divide(block, share.weight, out=z[part])
    form.extract(block, share.sent[position], share.fraction)

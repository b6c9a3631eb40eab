"""The codec for push-sum packets."""

import numpy as np

from dsgd_bench.exchanges.codecs import allocate_encoded
from dsgd_bench.exchanges.gossip.compressed_push_sum import PushSumCodec


def test_numerator_is_compressed_and_weight_is_exact():
    packet, decoded = np.array([1.0, -3.0, 1 / 3]), np.empty(3)
    codec = PushSumCodec(packet, "sign", 1.0)
    encoded = allocate_encoded(codec, packet)
    codec.encode(packet, encoded, 0)
    codec.decode(encoded, decoded, 0)
    assert decoded.tolist() == [2, -2, 1 / 3]

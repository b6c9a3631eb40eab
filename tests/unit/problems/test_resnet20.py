"""The ResNet-20 architecture."""

from dsgd_bench.problems.resnet20 import ResNet20


def test_parameter_count_matches_paper() -> None:
    # He et al., Table 6: 0.27 million. Convolutions 432 + 6 * 2304 + 4608 + 5 * 9216 +
    # 18432 + 5 * 36864, scales and shifts 2 * (7 * 16 + 6 * 32 + 6 * 64), output 650
    assert ResNet20(samples=2).dimension == 267_696 + 2 * 688 + 650

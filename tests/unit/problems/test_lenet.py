"""The LeNet architecture."""

from dsgd_bench.problems.lenet import LeNet


def test_layer_shapes_on_8x8_digits():
    weights = LeNet().shapes[::2]
    assert weights == ((6, 25), (16, 150), (16 * 2 * 2, 120), (120, 84), (84, 10))


def test_pooling_setting_changes_the_loss_but_not_the_initial_model():
    problems = LeNet(pooling="max"), LeNet(pooling="average")
    x = problems[0].initial()
    assert (x == problems[1].initial()).all()
    assert len({problem.gradient(x, [0, 1], x.copy()) for problem in problems}) == 2

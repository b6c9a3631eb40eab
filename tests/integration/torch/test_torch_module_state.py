"""The state of a module that the warm-up restores."""

import pytest

torch = pytest.importorskip("torch", reason="PyTorch is an extra")

from dsgd_bench.problems.pytorch.module_state import ModuleState  # noqa: E402


class Cached(torch.nn.Module):
    """Adds a table that is cached by the input's shape, whose key is in `holder`."""

    def __init__(self, holder):
        super().__init__()
        self.holder, self.table = holder, None

    def forward(self, x):
        if x.shape not in self.holder:
            self.table = torch.ones(x.shape)
            if isinstance(self.holder, tuple):
                self.holder = (x.shape,)
            elif isinstance(self.holder, list):
                self.holder[:] = [x.shape]
            else:
                self.holder.clear()
                self.holder.update({x.shape: True})
        return x + self.table


@pytest.mark.parametrize("kind", [tuple, list, set, dict])
def test_a_cache_is_restored_with_its_key(kind):
    module = Cached(kind())
    module(torch.zeros(7))
    state = ModuleState(module)
    module(torch.zeros(16))
    state.restore()
    assert list(module.holder) == [module.table.shape] == [(7,)]
    assert module(torch.zeros(16)).shape == (16,)

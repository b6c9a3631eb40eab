"""The module with the averaged model in place of its own, for ``averaged()``."""

from collections.abc import Iterator
from contextlib import contextmanager

from dsgd_bench.arrays import Array, Device
from dsgd_bench.pytorch.parameters.mirror import ParameterMirror
from dsgd_bench.pytorch.parameters.model import LocalModel


class AveragedView:
    """Swaps the values of a module's parameters with a vector.

    A write to the averaged parameters carries over to the rank's own ones, which
    wait on `device`.
    """

    def __init__(self, model: LocalModel, mean: Array, device: Device) -> None:
        self._model, self._mean, self._device = model, mean, device

    def __enter__(self) -> None:
        self._own = self._model.flatten(self._device)
        self._model.copy_from(self._mean)

    def __exit__(self, *_: object) -> None:
        model = self._model
        model.check_unchanged()
        writes = ParameterMirror(model, self._mean).find_writes()
        model.copy_from(self._own)
        writes.overwrite(model.values)
        model.forget_vectors()
        del self._own

    @contextmanager
    def suspended(self) -> Iterator[None]:
        """Give the module its own parameters within this context."""
        self.__exit__()
        try:
            yield
        finally:
            self.__enter__()

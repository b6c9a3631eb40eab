"""Kernel backends: the host, with two thread orders and warp sizes, or a real GPU."""

from collections.abc import Callable
from typing import Any

import numpy as np
import pytest

from dsgd_bench import arrays
from dsgd_bench.arrays import codecs, dispatch, layers, sixteen_bit, updates
from dsgd_bench.arrays.kernels import Kernels
from tests.integration.kernels import on_host
from tests.support.emulated_cuda.build import HOST_VARIANTS, load_kernels

Operation = Callable[..., None]


class HostBackend:
    """The public functions, dispatched to kernels that were compiled for the host."""

    def __init__(self, kernels: Kernels, patch: pytest.MonkeyPatch) -> None:
        self.kernels, self._patch = kernels, patch

    def put(self, x: np.ndarray) -> np.ndarray:
        return x.copy()

    def get(self, x: Any) -> np.ndarray:
        return x

    def run(self, operate: Operation, *vectors: Any) -> None:
        with self._patch.context() as patch:
            for module in (dispatch, updates, layers, codecs, sixteen_bit):
                patch.setattr(module, "on_gpu", lambda x: True)
                patch.setattr(module, "gpu_kernels", lambda: self.kernels)
            operate(*vectors)


class GpuBackend:
    """The public functions, unmodified."""

    def __init__(self, device: arrays.Device) -> None:
        self._device, self.kernels = device, arrays.gpu_kernels()

    def put(self, x: np.ndarray) -> Any:
        return self._device.put(x)

    def get(self, x: Any) -> np.ndarray:
        return arrays.to_host(x)

    def run(self, operate: Operation, *vectors: Any) -> None:
        operate(*vectors)


@pytest.fixture(scope="session")
def library():
    if on_host.COMPILER is None:
        pytest.skip("there is no g++ to compile the kernels for the host")
    return load_kernels()


@pytest.fixture(params=[*HOST_VARIANTS, pytest.param("gpu", marks=pytest.mark.gpu)])
def backend(request, monkeypatch):
    if request.param == "gpu":
        return GpuBackend(request.getfixturevalue("device"))
    request.getfixturevalue("library")
    warp_threads, ascending = HOST_VARIANTS[request.param]
    kernels = on_host.kernels(load_kernels(warp_threads), ascending)
    return HostBackend(kernels, monkeypatch)

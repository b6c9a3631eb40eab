"""Per-rank checkpoint state, from which a stopped run resumes exactly.

A generator cannot be serialized, so it is restarted and its arrays are restored. Random
streams are addressed by (seed, rank, purpose, number), so only the number of draws has
to be saved.
"""

from collections import Counter
from collections.abc import Callable, Mapping
from typing import Any, TypeVar

from numpy.typing import NDArray

from dsgd_bench.arrays import copy
from dsgd_bench.errors import AlgorithmError, ConfigError

ArrayT = TypeVar("ArrayT", bound=NDArray[Any])

Exporter = Callable[[], Mapping[str, NDArray[Any]]]

INCOMPLETE = "incomplete state"
"""Name of an array that marks a checkpoint from which a trial cannot resume."""


class CheckpointState:
    """One rank's named checkpoint arrays and step count.

    Parameters
    ----------
    step : int
        Steps that this rank took before the checkpoint; 0 for a new run.
    elapsed : float
        Seconds of run time before the checkpoint.
    saved : mapping of str to array
        The contents of `arrays` at the checkpoint.

    Attributes
    ----------
    step, elapsed, saved : int, float, mapping
        As above. An algorithm counts its steps from `step`.
    arrays : dict of str to array
        All arrays registered with `keep`. Their owners keep updating them in place.
    """

    def __init__(
        self,
        step: int = 0,
        elapsed: float = 0.0,
        saved: Mapping[str, NDArray[Any]] | None = None,
    ) -> None:
        self.step, self.elapsed = step, elapsed
        self.arrays: dict[str, NDArray[Any]] = {}
        self.saved = saved or {}
        self._exporters: list[tuple[Exporter, bool]] = []
        self._portable: set[str] = set()
        self._instances: Counter[str] = Counter()

    def keep(self, name: str, array: ArrayT, *, portable: bool = False) -> ArrayT:
        """Register `array` for checkpointing, restore any saved values, and return it.

        Parameters
        ----------
        name : str
            Unique key under which the array is saved.
        array : array
            It must be updated in place only, and be final once its owner is closed.
        portable : bool
            Whether its shape and meaning do not depend on the other workers. Only such
            arrays survive a change of ranks, in a study, an elastic loop or a loop's
            checkpoint.

        Raises
        ------
        AlgorithmError
            If another array has the same name.
        """
        if self.arrays.get(name, array) is not array:
            raise _duplicate_error(name)
        if name in self.saved:
            if self.saved[name].shape != array.shape:
                raise ConfigError(
                    f"the saved array '{name}' has the shape {self.saved[name].shape}, "
                    f"but the algorithm needs {array.shape}: resume with the model and "
                    "the settings with which the state was saved"
                )
            copy(self.saved[name], array)
        self.arrays[name] = array
        if portable:
            self._portable.add(name)
        return array

    def keep_numbered(
        self, name: str, array: ArrayT, *, portable: bool = False
    ) -> ArrayT:
        """Like `keep`, for a class of which an algorithm may create several instances.

        The arrays of later instances are numbered in the order of their creation.
        """
        self._instances[name] += 1
        if (number := self._instances[name]) > 1:
            name = f"{name} #{number}"
        return self.keep(name, array, portable=portable)

    def keep_exported(self, export: Exporter, *, portable: bool = False) -> None:
        """Register state that is not updated in place; `export` returns its arrays.

        The owner restores such state from `saved`. See `keep` for `portable`.
        """
        self._exporters.append((export, portable))

    def export(self) -> dict[str, NDArray[Any]]:
        """Return all arrays that a checkpoint must hold."""
        arrays = dict(self.arrays)
        for export, _ in self._exporters:
            exported = export()
            if shared := arrays.keys() & exported.keys():
                raise _duplicate_error(min(shared))
            arrays.update(exported)
        return arrays

    def export_portable(self) -> dict[str, NDArray[Any]]:
        """Return the arrays that stay valid when the set of workers changes."""
        arrays = {name: x for name, x in self.arrays.items() if name in self._portable}
        for export, portable in self._exporters:
            arrays.update(export() if portable else {})
        return arrays


def _duplicate_error(name: str) -> AlgorithmError:
    return AlgorithmError(
        f"two arrays are kept under the name {name!r}, so a checkpoint would lose one: "
        "call worker.state.keep once for each array, with a name of its own"
    )


class ConsumedState(CheckpointState):
    """A state that frees each saved array once `keep` has restored it."""

    def keep(self, name: str, array: ArrayT, *, portable: bool = False) -> ArrayT:
        super().keep(name, array, portable=portable)
        if name in self.saved and isinstance(self.saved, dict):
            self.saved[name] = array
        return array


class PrefixedState(CheckpointState):
    """The arrays of a `state` whose names begin with `prefix`, and their own `step`."""

    def __init__(self, state: CheckpointState, prefix: str, step: int) -> None:
        super().__init__(step)
        self._state, self._prefix = state, prefix

    def keep(self, name: str, array: ArrayT, *, portable: bool = False) -> ArrayT:
        return self._state.keep(self._prefix + name, array, portable=portable)

"""Checkpoint files: atomic writing, and clear errors for full disks and damage."""

import argparse
import datetime
import decimal
import errno
import io
import mmap
import os
import pickle
import re
import uuid
import zipfile
from collections import defaultdict, deque
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path, PosixPath, PurePosixPath
from types import SimpleNamespace
from typing import Any

import numpy as np
import torch

from dsgd_bench.errors import ConfigError, LoopError
from dsgd_bench.io import files
from dsgd_bench.pytorch.checkpoints import ownership, storage
from dsgd_bench.pytorch.checkpoints.scratch import (
    lock_scratch,
    remove_abandoned,
    scratch_tag,
)
from dsgd_bench.pytorch.job import world

FilePath = str | os.PathLike[str]

SHORT_WRITE = re.compile("PytorchStreamWriter failed|unexpected pos|os error")
"""How PyTorch and safetensors, which raise no `OSError`, report a failed write."""

REJECTED_TYPE = re.compile(r"(?:GLOBAL |but got <class ')([\w.]+)")
"""How PyTorch names a type that ``weights_only`` does not load."""

ZIP_MAGIC = b"PK\x03\x04"

PLAIN_TYPES = (
    np.ndarray,
    np.dtype,
    *{type(np.dtype(code)) for code in "?SUMm" + np.typecodes["AllInteger"] + "efdFD"},
    *(value.__reduce__()[0] for value in (np.float64(), np.empty(0))),
    *(datetime.date, datetime.datetime, datetime.timedelta, datetime.timezone),
    *(argparse.Namespace, SimpleNamespace, PosixPath, bytes, range, frozenset),
    *(defaultdict, deque, list, dict, int, float, slice, PurePosixPath),
    *(datetime.time, decimal.Decimal, uuid.UUID, type(torch.__version__)),
)
"""Constructors of plain data loaded besides PyTorch's ``weights_only`` types."""


class _Pickler(pickle.Pickler):
    """A pickler for the containers that ``weights_only`` can construct but not fill."""

    def reducer_override(self, obj: Any) -> Any:
        if type(obj) is defaultdict:
            return defaultdict, (obj.default_factory, dict(obj))
        if type(obj) is deque:
            return deque, (list(obj), obj.maxlen)
        return NotImplemented


_PICKLE_MODULE = SimpleNamespace(__name__="pickle", Pickler=_Pickler)


class _ReleasingWriter(io.BufferedWriter):
    """A file that does not let the pages of scratch files accumulate in memory."""

    def write(self, data: Any) -> int:
        count = super().write(data)
        if count >= io.DEFAULT_BUFFER_SIZE:
            storage.release_pages()
        return count


def save_checkpoint(state: object, path: FilePath) -> None:
    """Save `state` like ``torch.save``, but replace `path` only with a complete file.

    All ranks can pass their ``gather_state_dict()``, alone or within any other object:
    the file then holds the `state` of the rank that has gathered. None is not saved.
    A warning names any value for which `load_checkpoint` needs ``weights_only=False``.

    Raises
    ------
    LoopError
        If the file cannot be written, or would lose the state of other ranks. An
        earlier file at `path` is then unchanged.
    """
    if state is None:
        return
    claim = ownership.SaveRight(state, Path(path))
    with reporting_write_errors(path), suppress(_NotReplacedError):
        if not claim.is_granted():
            return
        with _replacing(state, Path(path), _PICKLE_MODULE) as scratch:
            _warn_unless_loadable(scratch)
            if claim.is_partial and (_create(scratch, path) or not claim.is_granted()):
                raise _NotReplacedError


def write_checkpoint(state: object, path: FilePath) -> None:
    """Save `state` atomically, for a caller that has chosen the rank that writes."""
    with reporting_write_errors(path), _replacing(state, Path(path)):
        pass


class _NotReplacedError(Exception):
    """Leaves `_replacing` without the replacement."""


@contextmanager
def _replacing(
    state: object, path: Path, pickle_module: Any = pickle
) -> Iterator[Path]:
    """Provide a complete scratch file, which replaces `path` after the block."""
    path.parent.mkdir(parents=True, exist_ok=True)
    with (
        ExitStack() as until_replaced,  # closing the file releases its lock
        files.atomic_replace(path, scratch_tag(path)) as scratch,
    ):
        remove_abandoned(scratch)
        locked = until_replaced.enter_context(io.FileIO(scratch, "w"))
        lock_scratch(locked)
        with _ReleasingWriter(io.FileIO(os.dup(locked.fileno()), "w")) as file:
            torch.save(state, file, pickle_module)
            ownership.sign(file)
            file.flush()
            os.fsync(file.fileno())
        yield scratch


def _create(scratch: Path, path: FilePath) -> bool:
    """Publish `scratch` in one atomic step unless `path` exists; return whether."""
    try:
        os.link(scratch, os.path.realpath(path))
    except OSError:  # also on a file system without hard links
        return False
    return True


def load_checkpoint(path: FilePath, *, weights_only: bool | None = True) -> Any:
    """Load a file like ``torch.load``; a tensor takes host memory only once it is read.

    With `weights_only`, it also accepts NumPy values, paths, dates and namespaces.

    Raises
    ------
    ConfigError
        If the file is missing, cut short, or not a checkpoint.
    """
    try:
        files.size(Path(path))
        check_complete(Path(path))
        return _load(path, "cpu", weights_only=weights_only)
    except OSError as error:
        raise ConfigError(
            f"cannot read the checkpoint {path} ({error.strerror}): check the path"
        ) from None
    except (RuntimeError, EOFError, LookupError, pickle.UnpicklingError) as error:
        if REJECTED_TYPE.search(str(error)):  # PyTorch explains what to allow
            raise
        raise damage_error(path) from error


def _load(path: FilePath, device: str, *, weights_only: bool | None) -> Any:
    with ExitStack() as stack:
        if torch.__version__ >= "2.5":  # it compares as a version
            allowed = torch.serialization.get_safe_globals()  # these must stay allowed
            added = [kind for kind in PLAIN_TYPES if kind not in allowed]
            stack.enter_context(torch.serialization.safe_globals(added))
        return torch.load(path, device, weights_only=weights_only, mmap=can_map(path))


def _warn_unless_loadable(path: Path) -> None:
    """Load a new file without its tensors, or a job would fail only when it resumes."""
    try:
        _load(path, "cpu" if can_map(path) else "meta", weights_only=True)
    except Exception as error:  # noqa: BLE001 (the file must be saved in any case)
        if isinstance(error, pickle.UnpicklingError):
            found = REJECTED_TYPE.search(str(error))
            value = f"a value of type {found[1]}" if found else "a value"
            world.warn_once(
                f"the checkpoint holds {value} that can be loaded "
                "only with load_checkpoint(path, weights_only=False): pass that if you "
                "trust the file, or save tensors, numbers, strings, lists and dicts"
            )


def can_map(path: FilePath) -> bool:
    """Return whether a file's format and its file system let ``torch.load`` map it."""
    try:
        with Path(path).open("rb") as file:
            mmap.mmap(file.fileno(), 1, access=mmap.ACCESS_COPY).close()
    except (OSError, ValueError):  # the latter for an empty file
        return False
    return zipfile.is_zipfile(path)


def check_complete(path: Path) -> None:
    """Raise `ConfigError` if a file of ``torch.save`` is cut short."""
    with path.open("rb") as file:
        is_archive = ZIP_MAGIC.startswith(file.read(len(ZIP_MAGIC)))
    if is_archive and not zipfile.is_zipfile(path):
        raise damage_error(path)


def damage_error(path: FilePath) -> ConfigError:
    """Return the error for a checkpoint that cannot be parsed."""
    return ConfigError(
        f"the checkpoint {path} is cut short or damaged: resume from an earlier one"
    )


@contextmanager
def reporting_write_errors(path: FilePath) -> Iterator[None]:
    """Turn a library's failure to write the checkpoint `path` into `LoopError`."""
    try:
        yield
    except Exception as error:
        causes = [e for e in (error, error.__context__) if isinstance(e, OSError)]
        if isinstance(error, LoopError) or not (
            causes or SHORT_WRITE.search(str(error))
        ):
            raise
        number = causes[0].errno if causes else errno.ENOSPC
        reason = causes[0].strerror if causes else "a write failed"
        remedy = "choose another path"
        if number in (*files.DISK_FULL_ERRNOS, errno.EFBIG):
            remedy = f"free some space there, or {remedy}"
        raise LoopError(
            f"cannot write the checkpoint {path} ({reason}), but earlier checkpoints "
            f"are intact: {remedy}"
        ) from error

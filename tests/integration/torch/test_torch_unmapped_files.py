"""Checkpoints on file systems that cannot map files, such as Cray's DVS."""

import errno
import mmap
import os
import tempfile
from pathlib import Path

import pytest
import torch

from dsgd_bench.pytorch.checkpoints import files, storage


@pytest.mark.parametrize("temporary_files_map", [True, False])
def test_a_checkpoint_is_saved_and_loaded(temporary_files_map, tmp_path, monkeypatch):
    mount, temporary = tmp_path / "mount", tmp_path / "temporary"
    temporary.mkdir()
    real_map, real_load, mapped = mmap.mmap, torch.load, []

    def map_file(descriptor, *arguments, **keywords):
        folder = Path(f"/proc/self/fd/{descriptor}").readlink().parent
        if folder == mount or not temporary_files_map:
            raise OSError(errno.ENODEV, os.strerror(errno.ENODEV))
        mapped.append(folder)
        return real_map(descriptor, *arguments, **keywords)

    def load(*arguments, **keywords):
        assert not keywords["mmap"]
        return real_load(*arguments, **keywords)

    monkeypatch.setattr(tempfile, "tempdir", str(temporary))
    monkeypatch.setattr(mmap, "mmap", map_file)
    monkeypatch.setattr(torch, "load", load)
    with storage.on_disk(mount):
        state = [storage.allocate((64, 64), torch.float32).fill_(k) for k in (1, 2)]
        files.save_checkpoint(state, mount / "state.pt")
    loaded = files.load_checkpoint(mount / "state.pt")
    assert [tensor.unique().item() for tensor in loaded] == [1, 2]
    assert mapped == [temporary] * temporary_files_map
    assert list(mount.iterdir()) == [mount / "state.pt"]

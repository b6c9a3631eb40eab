"""Shared fixtures."""

from dataclasses import replace
from typing import Any

import pytest

from dsgd_bench.problems import catalog, data
from tests.support.data_sets import Contents, Publish, published_files


@pytest.fixture
def publish(monkeypatch: pytest.MonkeyPatch) -> Publish:
    """Return a function that replaces a published data set with a small one."""

    def published(name: str, contents: Contents, packed: Contents, **more: Any) -> None:
        changed = {
            "archives": published_files(packed),
            "files": published_files(contents),
            **more,
        }
        known = replace(catalog.DATA_SETS[name], **changed)
        monkeypatch.setitem(catalog.DATA_SETS, name, known)
        data.load_published.cache_clear()

    return published

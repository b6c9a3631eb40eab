"""Writing a plan's script; `torch.ranks.loop_scripts` runs the scripts."""

import pytest

from dsgd_bench.errors import ConfigError
from dsgd_bench.tools.recommender.prediction import script


def test_only_an_unedited_script_is_replaced(tmp_path):
    path = tmp_path / "my run.py"
    script.write(path, "first = 1\n")
    script.write(path, "# torchrun train.py\n")
    assert path.read_text().endswith("\n# torchrun 'my run.py'\n")
    edited = path.read_text() + "mine = 2\n"
    for text, fault in (edited, "has been edited"), ("", "was not written by"):
        path.write_text(text)
        with pytest.raises(ConfigError, match=fault):
            script.write(path, "other = 3\n")
        assert path.read_text() == text

"""Permission to run the plug-ins that a replay needs."""

from dsgd_bench.config.plugin_facts import algorithm_plugins
from dsgd_bench.errors import ConfigError
from dsgd_bench.io.escape import printable
from dsgd_bench.plugins import loader
from dsgd_bench.trace.reader import Trace


def permit_plugins(trace: Trace, *, run_plugins: bool) -> None:
    """Make the trace's algorithm and graph loadable, if the user has allowed that.

    A replay uses recorded times, so it needs no problem, optimizer or slowdown.
    Code that a study has named in this process needs no further permission.

    Raises
    ------
    ConfigError
        If a plug-in is needed and not allowed, or its source is not in the trace.
    """
    for name in algorithm_plugins(trace.trial.algorithm):
        if loader.is_trusted(name):
            continue
        digest = name.partition("@")[2]
        source = trace.trial.sources.get(digest)
        if source is None:
            raise ConfigError(
                f"{trace.path} lacks the source of the plug-in {name}: run the trial "
                "again"
            )
        if not run_plugins:
            raise ConfigError(
                f"replaying {trace.path} executes the plug-in {name} "
                f"({printable(source.place)}): pass --run-plugins if you trust its "
                "author"
            )
        loader.trust({digest: source})

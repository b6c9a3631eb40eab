"""The request of a command line, and its resolution."""

from dsgd_bench.cli import dispatch
from dsgd_bench.cli.request_options import read_request
from dsgd_bench.config import shipped, tuned
from dsgd_bench.config.overrides import options
from dsgd_bench.study.resolution import NO_JOB, resolve


def parse_request(*words):
    return read_request(dispatch.parser(words[0]).parse_args(words), words[0])


def resolve_command(*words, job=NO_JOB):
    return resolve(parse_request(*words), job)


def list_overrides(*words):
    """Return the overrides that a command's options stand for."""
    request = parse_request(*words)
    tables = tuned.load_study_file(shipped.study_file(request.study))
    return options.list_overrides(request, tables)

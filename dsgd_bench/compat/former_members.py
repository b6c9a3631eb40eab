"""Former names of members and keyword arguments, added when a module is imported.

`dsgd_bench.compat.imports` calls `restore` for every module, so the modules themselves,
and type checkers, know only the current names.
"""

TYPE_CHECKING = False  # type checkers recognize this name; `typing` is slow to import

if TYPE_CHECKING:
    from collections.abc import Mapping
    from types import ModuleType
    from typing import Any

_RATE = "rate=bandwidth"
_SHARE = "share=density"
_RUNS = "rows=runs"
_CODED = "coded=encoded"
_CODEC_KERNELS = ("bfloat16", "half", "largest", "signs")
_CODECS = (
    "Codec",
    "FusedCodec",
    "UnfusedCodec",
    "IdentityCodec",
    "Float16Codec",
    "BFloat16Codec",
    "SignCodec",
    "TopKCodec",
    "StrideCodec",
    "TimedCodec",
)
_POOLING = "error=grad_in row_errors=grad_out"

FORMER_NAMES = {
    "algorithms.base": {
        "Algorithm": "today=convert_legacy_settings",
        "from_plugin": "found=plugin",
    },
    "analysis.aggregation": {
        "RunGroup": f"above=paired_difference against=compare_times {_RUNS}",
        "RunGroup.maximum": "of=metric",
        "RunGroup.median": "of=metric",
        "RunGroup.paired_difference": "of=metric",
        "RunGroup.values": "of=metric",
    },
    "analysis.comparison": {
        "ConfigSummary": "against_baseline=relative_to_baseline "
        "against_reference=relative_to_reference more=more_repeats "
        "more_accurate=accuracy_difference predicted=predicted_slowdown "
        "reference_failed=reference_missed_target told=significance",
    },
    "analysis.expectations.findings": {"ExpectationResult": "having=with_verdict"},
    "analysis.metrics.run_record": {
        "QualityMetrics": "own_excess=local_excess widest=max_distance",
        "RunMetrics": "over_bare=ratio_to_raw_mpi over_bound=ratio_to_bound",
        "StalenessMetrics": "age_largest=age_max largest=maximum "
        "loose_largest=loose_max",
        "TargetMetrics": "gap=resolution",
        "TrafficMetrics": "counted=nic_ratio",
        "TrialInfo": "point=config_id",
        "WeightMetrics": "departure=sum_error least=minimum most=maximum",
    },
    "analysis.stats.paired": {
        "PairedComparison": "chance=single_test_p",
        "Significance": "OPEN=INCONCLUSIVE",
    },
    "api.figures": {"LazyFigure.__init__": "drawn=draw"},
    "api.results": {"LazyMapping.__init__": "makers=factories what=noun"},
    "arrays.convnet": {"ChannelLayout": "all=arguments spacing=strides"},
    "arrays.kernels": {
        "Kernels.__init__": "function=lookup",
        "Kernels.bias_backward": "error=grad_out",
        "Kernels.bias_relu_backward": "error=grad_out",
        "Kernels.compensate": "before=x_old",
        "Kernels.compensate_adaptively": "before=x_old rates=coefficients",
        **{f"Kernels.read_{name}": _CODED for name in _CODEC_KERNELS},
        **{f"Kernels.write_{name}": _CODED for name in _CODEC_KERNELS},
    },
    "arrays.updates": {
        "compensate": "before=x_old",
        "compensate_adaptively": "before=x_old rates=coefficients",
    },
    "arrays.vectors": {
        "Device": "divide=limit_memory guard=catch_out_of_memory place=identifier"
    },
    "tools.recommender.conditions": {
        "Conditions": f"{_RATE} gradient=gradient_time link_rate=link_bandwidth"
    },
    "exchanges.codecs": {
        "compressed_fraction": _SHARE,
        **{f"{name}.decode": _CODED for name in _CODECS},
    },
    "exchanges.collective.compressed_allreduce": {
        "CompressedAllReduce.__init__": _SHARE
    },
    "exchanges.gossip.compressed_gossip": {"CompressedGossip.__init__": _SHARE},
    "exchanges.gossip.compressed_push_sum": {"CompressedPushSum.__init__": _SHARE},
    "fabric.mpi.communicator": {
        "Communicator": "beats=heartbeats claims_gpu=reports_cuda_support "
        "crowded=oversubscribed"
    },
    "fabric.mpi.fabric": {
        "MpiFabric": "averaged=finish_average leave=finalize part=split"
    },
    "fabric.mpi.messages": {"MpiMessages.arrive": "landings=callbacks"},
    "fabric.mpi.window": {
        "MpiVectorWindow.__init__": "making=create_window",
        "MpiWordWindow.__init__": "making=create_window",
    },
    "fabric.step_timers": {"UpdateTimer.__init__": "passing=advance_time"},
    "io.trial_folder": {
        "TrialFolder": "claim=lease first_reason=first_failure_reason",
        "TrialFolder.fail": "sentence=reason",
        "TrialFolder.first_failure_reason": "sentence=reason",
    },
    "plugins.registry": {"Registry.__init__": "places=locations"},
    "problems.layers.convolution": {
        "Convolution.__init__": "adds=accumulate back=grad_in room=scratch"
    },
    "problems.layers.dense": {"Dense.__init__": "back=grad_in error=grad_out"},
    "problems.layers.feature_maps": {
        "FeatureMaps": "clear_edges=zero_padding place=layout"
    },
    "problems.layers.network": {
        "NetworkBuilder": "room=scratch",
        "SequentialNetwork": "units=layers",
    },
    "problems.layers.normalization": {
        "BatchNorm": "learned=training",
        "BatchNorm.__init__": "error=grad_out",
        "Shortcut": "back=grad_in put_back=backward",
        "Shortcut.backward": "error=grad_out",
    },
    "problems.layers.pooling": {
        "Flatten.__init__": _POOLING,
        "GlobalAveragePool.__init__": _POOLING,
        "PooledConvolution": "error=grad_out",
        "PooledConvolution.__init__": "back=grad_in",
    },
    "problems.layers.strided": {
        "StridedConvolution.__init__": "back=grad_in room=scratch"
    },
    "problems.layers.thread_pool": {
        "ThreadPool": "alone=single_threaded_blas deal=split share=run_parallel",
        "ThreadPool.split": "things=items",
    },
    "report.collect": {
        "CollectedTrials": f"copies=duplicates nameless=unidentified {_RUNS}"
    },
    "report.report": {
        "Report": "standing=status whole=complete",
        "Report.status": "home=study_folder",
        "StudyStatus": f"lines=fom_lines {_RUNS}",
    },
    "report.standard.hours": {"HoursReport": "advisor=advice"},
    "report.study": {"StudyReport": f"cautions=warnings lines=configs {_RUNS}"},
    "report.tables.table": {
        "ReportColumn": "key=sort_key",
        "ReportTable": "keys=sort_keys rules=block_starts with_units=has_units",
    },
    "spec.batch": {"LocalSpec": "more=limit_keys", "SlurmSpec": "more=limit_keys"},
    "spec.machine": {"LinksSpec": _RATE},
    "spec.network": {
        "AllReduceSpec": _RATE,
        "LinkSpec": _RATE,
        "NetworkSpec": "far=inter_node near=intra_node",
        "OperationSpec": _RATE,
    },
    "spec.trial": {"MeasureSpec": "copies=snapshots", "SlowLinksSpec": _RATE},
    "testing.harness": {"RankRecord": "handed_over=bytes_submitted spent=gradient_sum"},
    "testing.ranks": {"RankBackend": "some=select_cases"},
    "trace.checkpoint": {"read": "place=location", "remove": "place=location"},
    "trace.shard": {
        "Shard": "facts=metadata",
        "ShardWriter.__init__": "before=checkpoint facts=metadata",
        "TrialMetadata": "table=to_dict",
    },
}
"""Module -> class, function or method -> pairs ``former=current``.

The pairs of a class are members, and also keywords of its constructor if it has them.
A msgspec struct needs the metaclass `spec.schema.FormerKeywords` for those.
"""


class _Alias:
    """A member under its former name."""

    def __init__(self, current: str) -> None:
        self._current = current
        self.__doc__ = f"Former name of {current}."

    def __get__(self, instance: object, owner: type) -> object:
        if instance is None:
            return getattr(owner, self._current, self)
        return getattr(instance, self._current)

    def __set__(self, instance: object, value: object) -> None:
        setattr(instance, self._current, value)


def restore(module: "ModuleType") -> None:
    """Add the former names to the classes and functions of a module."""
    name = module.__name__.partition(".")[2]
    for path, pairs in FORMER_NAMES.get(name, {}).items():
        renamed = dict(pair.split("=") for pair in pairs.split())
        name, _, method = path.partition(".")
        value = vars(module)[name]
        if method:
            accept_keywords(value, method, renamed)
        elif isinstance(value, type):
            restore_class(value, renamed)
        else:
            accept_keywords(module, name, renamed)


def restore_class(cls: "Any", renamed: "Mapping[str, str]") -> None:
    """Add former members, and former keywords of the constructor, to a class."""
    for old, new in renamed.items():
        setattr(cls, old, _Alias(new))
    if fields := getattr(cls, "__struct_fields__", ()):
        cls._former_keywords = {k: v for k, v in renamed.items() if v in fields}
    elif "__init__" in vars(cls):
        accept_keywords(cls, "__init__", renamed)
    elif issubclass(cls, tuple):
        accept_keywords(cls, "__new__", renamed)


def accept_keywords(owner: object, name: str, renamed: "Mapping[str, str]") -> None:
    """Replace a function by one that also accepts former names of its parameters."""
    import functools
    import inspect

    from dsgd_bench.compat.renamed_settings import with_current_keys, with_keywords

    function = getattr(owner, name)
    signature = inspect.signature(function)
    renamed = {old: new for old, new in renamed.items() if new in signature.parameters}
    if not renamed:
        return
    former = frozenset(renamed)
    is_record = name == "__init__" and hasattr(owner, "__dataclass_fields__")
    fields = list(signature.parameters)[1:]

    @functools.wraps(function)
    def convert(*args: object, **keywords: object) -> object:
        if not former.isdisjoint(keywords):
            if is_record and all(field in keywords for field in fields):
                # `dataclasses.replace` passes all fields, besides those to change.
                for old in former.intersection(keywords):
                    del keywords[renamed[old]]
            keywords = with_current_keys(keywords, renamed)
        return function(*args, **keywords)

    convert.__signature__ = with_keywords(signature, renamed)  # type: ignore[attr-defined]
    setattr(owner, name, convert)

"""The trace schema: dimensions, unit and description of every variable."""

from dsgd_bench.fabric.columns import OTHER_COLUMN, ROW_COLUMNS, TIME_COLUMNS

SCHEMA = 20
"""Version of the trace format; incremented whenever readers have to change."""

PER_STEP, PER_POINT, PER_RANK_AND_POINT, PER_RANK, PER_PAIR = (
    ("rank", "step"),
    ("moment",),
    ("rank", "moment"),
    ("rank",),
    ("pair",),
)

PER_SEGMENT, PER_RANK_AND_SEGMENT = ("segment",), ("rank", "segment")

Variable = tuple[tuple[str, ...], str, str]
"""Dimensions, unit and description of a variable."""


def _step_variables() -> dict[str, Variable]:
    """Return the per-step variables, which are the stored columns of the ledger.

    `OTHER_COLUMN` follows the time categories, because together they sum to the step
    duration.
    """
    categories_end = ROW_COLUMNS.index(TIME_COLUMNS[-1]) + 1
    columns = (
        *ROW_COLUMNS[:categories_end],
        OTHER_COLUMN,
        *ROW_COLUMNS[categories_end:],
    )
    return {
        column.name: (PER_STEP, column.unit, column.doc)
        for column in columns
        if column.stored
    }


VARIABLES: dict[str, Variable] = {
    **_step_variables(),
    "marker_sum": (
        PER_STEP,
        "1",
        "sum of the weights w of all marked gradients in the model of this step's"
        " gradient; an all-reduce gives each the weight 1 / workers",
    ),
    "marker_spread": (PER_STEP, "1", "sum of w (w - 1 / workers) in the same model"),
    "marker_tear": (
        PER_STEP,
        "1",
        "largest disagreement between parts of the same model, where one gradient is"
        " about 1.5; 0 if rounding explains it",
    ),
    "marker_model_error": (
        PER_RANK,
        "1",
        "largest error of a weight in the final model, relative to 1 / workers; in this"
        " rank's model if all must agree, else in the global one; infinite if any"
        " element of the model is not finite",
    ),
    "marker_gradient_error": (
        PER_RANK,
        "1",
        "the same error among the gradients that this rank computed",
    ),
    "moment_time": (PER_POINT, "s", "time of the evaluation point"),
    "moment_samples": (
        PER_POINT,
        "count",
        "samples processed by all ranks up to their snapshots",
    ),
    "loss_of_mean": (PER_POINT, "1", "training loss of the average model"),
    "loss_error": (
        PER_POINT,
        "1",
        "standard error of loss_of_mean, 0 where all training samples were evaluated",
    ),
    "accuracy_of_mean": (PER_POINT, "1", "held-out accuracy of the average model"),
    "norm_of_mean": (PER_POINT, "1", "Euclidean norm of the average model"),
    "consensus_distance": (
        PER_POINT,
        "1",
        "root-mean-square distance of the workers' models from the average model",
    ),
    "copy_time": (
        PER_RANK_AND_POINT,
        "s",
        "time of this rank's snapshot; NaN if a failure has left it without one",
    ),
    "copy_steps": (
        PER_RANK_AND_POINT,
        "count",
        "steps completed by this rank at its snapshot",
    ),
    "local_loss": (PER_RANK_AND_POINT, "1", "training loss of this rank's model"),
    "local_accuracy": (
        PER_RANK_AND_POINT,
        "1",
        "held-out accuracy of this rank's model",
    ),
    "validation_loss_of_mean": (PER_POINT, "1", "validation loss of the average model"),
    "metric_of_mean": (PER_POINT, "1", "validation metric of the average model"),
    "metric_sign": (PER_POINT, "1", "1 if a higher metric is better, otherwise -1"),
    "local_validation_loss": (
        PER_RANK_AND_POINT,
        "1",
        "validation loss of this rank's model",
    ),
    "local_metric": (PER_RANK_AND_POINT, "1", "validation metric of this rank's model"),
    "serves": (PER_RANK, "1", "1 for a parameter server, 0 for a worker"),
    "node": (PER_RANK, "1", "index of this rank's node, in the order of ranks"),
    "node_rank": (PER_RANK, "1", "index of this rank within its node"),
    "node_ranks": (PER_RANK, "count", "number of ranks on this rank's node"),
    "shares_core": (PER_RANK, "1", "1 if this rank shares its cores with other ranks"),
    "steps_done": (PER_RANK, "count", "steps completed by this rank"),
    "samples_done": (PER_RANK, "count", "samples processed by this rank"),
    "elapsed": (PER_RANK, "s", "end time of the last step, on this rank's clock"),
    "clock_offset_start": (PER_RANK, "s", "clock offset from rank 0 before the run"),
    "clock_offset_end": (PER_RANK, "s", "clock offset from rank 0 after the run"),
    "clock_error": (PER_RANK, "s", "uncertainty of the clock offsets"),
    "drain_bytes_out": (PER_RANK, "byte", "bytes sent after this rank's last step"),
    "drain_bytes_in": (PER_RANK, "byte", "bytes received after this rank's last step"),
    "link_bytes_out": (
        PER_RANK,
        "byte",
        "bytes sent by the network devices of this rank's host, from the start of the"
        " run until all messages had arrived; equal for all ranks of a host",
    ),
    "link_bytes_in": (
        PER_RANK,
        "byte",
        "bytes received by the host's network devices, measured like link_bytes_out",
    ),
    "kernel_bytes_out": (
        PER_RANK,
        "byte",
        "bytes that the host sent through the kernel, including IPoIB, measured like"
        " link_bytes_out; NaN on one host",
    ),
    "rdma_bytes_out": (
        PER_RANK,
        "byte",
        "bytes that the host sent over RDMA, measured like kernel_bytes_out; NaN unless"
        " an active port counts them",
    ),
    "rdma_packets_out": (
        PER_RANK,
        "count",
        "packets sent by the host's active RDMA ports that count no bytes, such as"
        " Soft-RoCE; NaN if there are none",
    ),
    "energy": (
        PER_RANK,
        "J",
        "energy used by the host's CPUs, memory and GPUs, measured like link_bytes_out",
    ),
    "staging": (
        PER_RANK,
        "s",
        "time within this rank's steps in which any of its threads waited for a copy"
        " between GPU and host, or averaged staged models; in a simulation, during"
        " which its bus or CPU was busy; NaN without GPUs",
    ),
    "cpu_interval": (
        PER_RANK,
        "s",
        "time over which the next four variables are measured: the run, with the"
        " algorithm's set-up and the arrival of the last messages; NaN if simulated",
    ),
    "core_wait": (
        PER_RANK,
        "s",
        "time for which the training thread was ready to run but waited for a core"
        " (run-queue delay); in a group, the longest among its ranks",
    ),
    "foreign_cpu": (
        PER_RANK,
        "s",
        "CPU time of processes other than the ranks, on the job's CPUs of this host",
    ),
    "steal": (
        PER_RANK,
        "s",
        "mean time for which a hypervisor withheld each of this rank's CPUs",
    ),
    "throttled": (
        PER_RANK,
        "s",
        "mean time for which a cgroup's CPU quota suspended each CPU in use",
    ),
    "compilations": (
        PER_RANK,
        "count",
        "graphs that torch.compile compiled in this rank's timed steps; in a group, the"
        " most among its ranks; NaN if simulated",
    ),
    "final_all_reduce": (
        PER_RANK,
        "s",
        "duration of one all-reduce of the model, timed outside the run; NaN if the"
        " trial has no target, or if all workers or the servers hold the model",
    ),
    "pair_rank": (PER_PAIR, "1", "rank that initiated pairwise exchanges"),
    "pair_partner": (PER_PAIR, "1", "partner of pair_rank in those exchanges"),
    "exchanges": (
        PER_PAIR,
        "count",
        "exchanges that pair_rank initiated with pair_partner",
    ),
    "segment_start": (
        PER_SEGMENT,
        "s",
        "time at which a failure or return took effect",
    ),
    "segment_stall": (
        PER_SEGMENT,
        "s",
        "time until the members could take a step, including the transfer to newcomers",
    ),
    "segment_end": (PER_SEGMENT, "s", "time at which all exchanges had been drained"),
    "segment_lost": (
        PER_SEGMENT,
        "count",
        "gradients that the workers which failed at the start had computed since they"
        " last sent anything",
    ),
    "segment_member": (
        PER_RANK_AND_SEGMENT,
        "1",
        "1 if this rank is alive, otherwise 0",
    ),
    "segment_joined": (
        PER_RANK_AND_SEGMENT,
        "1",
        "1 if this rank began the segment by copying a survivor, otherwise 0",
    ),
    "segment_steps": (
        PER_RANK_AND_SEGMENT,
        "count",
        "steps of this rank in the segment",
    ),
}
"""Definitions of all trace variables, by name."""

VALIDATION_VARIABLES = (
    "validation_loss_of_mean",
    "metric_of_mean",
    "metric_sign",
    "local_validation_loss",
    "local_metric",
)
"""Variables that are NaN if the problem lacks them; a file may also omit them."""

CPU_VARIABLES = ("cpu_interval", "core_wait", "foreign_cpu", "steal", "throttled")
"""Variables that are NaN if the kernel lacks them; a file may also omit them."""

MARKER_STEP_VARIABLES = ("marker_sum", "marker_spread", "marker_tear")
MARKER_RANK_VARIABLES = ("marker_model_error", "marker_gradient_error")
"""Variables that are NaN unless gradients are marked; schemas before 10 lack them."""

SEGMENT_VARIABLES = tuple(name for name in VARIABLES if name.startswith("segment_"))
"""Variables that are empty unless the workers re-formed; a file may then omit them."""

RENAMED_VARIABLES: dict[str, str] = {
    **{old: column.name for column in ROW_COLUMNS for old in column.former_names},
    "replica_distance": "consensus_distance",
}
"""Mapping from variable names in older schemas to their current names."""

"""The record of a trial's samples, with which trials of one seed are compared."""

from msgspec import Struct


class SampleFingerprint(Struct, frozen=True):
    """The samples and the model's size, as the user's code built them for a trial.

    Attributes
    ----------
    key : str
        Hash of the problem, its inputs and the seed. Trials with one key should agree.
    parameters : int
        Number of the model's trainable parameters.
    summaries : list of tuple of float
        The sizes of the data and the model, and `fingerprint.summarize_array` of some
        samples, on rank 0.
    ranks_differ : bool
        Whether another rank has other summaries.
    """

    key: str
    parameters: int
    summaries: list[tuple[float, float, float]]
    ranks_differ: bool = False

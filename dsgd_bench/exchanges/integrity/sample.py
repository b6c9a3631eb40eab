"""The sample of elements that the integrity checks cover."""

SAMPLE_ELEMENTS = 128
"""Largest size of the sample. In a large model, each element costs a cache miss."""


def choose_sample(trained: slice, limit: int = SAMPLE_ELEMENTS) -> slice:
    """Return up to `limit` evenly spaced positions of `trained` parameters."""
    count = len(range(trained.start, trained.stop, trained.step))
    # An odd spacing does not stay within one column of a layer whose width is even.
    spacing = -(-count // limit) | 1
    return slice(trained.start, trained.stop, trained.step * spacing)


def sample_within(sample: slice, start: int, stop: int) -> slice:
    """Return the sampled elements of ``x[start:stop]``, counted from `start`."""
    first = (sample.start - start) % sample.step
    return slice(first, max(0, min(stop, sample.stop) - start), sample.step)

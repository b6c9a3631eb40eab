"""Range-constrained types for user-supplied values.

Every numeric type has a lower and an upper limit. Values outside them would overflow,
exhaust memory or never finish, so they are rejected on input with an error message that
states both limits.
"""

from typing import Annotated

from msgspec import Meta

MIN_POSITIVE_KEY = "least"
"""Metadata key for the smallest positive value that a numeric type accepts."""

DEFAULT_MIN_POSITIVE = 1e-15
"""Default smallest positive value; its square and inverse are still representable."""

MAX_RANKS = 100_000
"""Maximum number of real or simulated ranks; graphs of this size build in seconds."""

MAX_TRIALS = 10_000
"""Maximum number of trials in a study; at two seconds each they take six hours."""

MAX_SEED = 2**63 - 1
"""Largest seed; both the generator keys and the JSON decoder use 64-bit integers."""

RankCount = Annotated[int, Meta(ge=1, le=MAX_RANKS)]
"""A number of ranks."""

RankIndex = Annotated[int, Meta(ge=0, lt=MAX_RANKS)]
"""The index of a rank."""

RepeatCount = Annotated[int, Meta(ge=1, le=MAX_TRIALS)]
"""Number of repetitions of each trial."""

FirstSeed = Annotated[int, Meta(ge=0, le=2**62)]
"""Seed of the first repetition; later repetitions use the following integers."""

Seed = Annotated[int, Meta(ge=0, le=MAX_SEED)]
"""Seed of a random number generator."""

PositiveInt = Annotated[int, Meta(ge=1, le=10**9)]
"""A positive integer."""

NonNegativeInt = Annotated[int, Meta(ge=0, le=10**9)]
"""A non-negative integer."""

ServerCount = Annotated[int, Meta(ge=1, le=10**9, title="servers")]
"""Number of parameter servers, which are the last ranks and compute no gradients."""

GraphName = Annotated[str, Meta(title="graph")]
"""Name of a graph over the workers; it may be empty if the setting's default is."""

SmallPositiveInt = Annotated[int, Meta(ge=1, le=10**6)]
"""A count of items that each need memory or a request: threads, jobs, classes."""

ChunkCount = Annotated[int, Meta(ge=1, le=4096)]
"""Number of parts of a vector, each of which costs a message in every step."""

ClassCount = Annotated[int, Meta(ge=2, le=10_000)]
"""Number of classes in a classification problem."""

LayerWidths = Annotated[tuple[SmallPositiveInt, ...], Meta(max_length=64)]
"""Layer widths, or the shape of a sample."""

LayerCount = Annotated[int, Meta(ge=1, le=64)]
"""Number of layers in a neural network, or of attention heads in a layer."""

MAX_VECTOR_LENGTH = 2 * 10**9
VectorLength = Annotated[int, Meta(ge=1, le=MAX_VECTOR_LENGTH)]
"""Number of elements in a model."""

LargePositiveInt = Annotated[int, Meta(ge=1, le=10**15)]
"""A large count that is only accumulated, such as steps, samples or bytes."""

ByteCount = Annotated[int, Meta(ge=0, le=10**15)]
"""A non-negative number of bytes."""

SnapshotCount = Annotated[int, Meta(ge=3, le=10_000)]
"""Number of model snapshots that a rank keeps for evaluation."""

Gibibytes = Annotated[float, Meta(ge=0, le=1e6)]
"""A non-negative amount of memory in GiB."""

SampleSize = Annotated[int, Meta(ge=0, le=10**9)]
"""Number of training samples used to estimate the loss; 0 means all."""

PositiveFloat = Annotated[float, Meta(gt=0, le=1e30)]
"""A positive number. Huge learning rates are allowed: divergence is a valid result."""

NonNegativeFloat = Annotated[float, Meta(ge=0, le=1e30)]
"""A non-negative number."""

FiniteFloat = Annotated[float, Meta(ge=-1e30, le=1e30)]
"""A number of either sign."""

RailCount = Annotated[int, Meta(ge=1, le=64)]
"""Number of NICs per node."""

Fraction = Annotated[float, Meta(ge=0, le=1)]
"""A fraction in [0, 1]."""

FractionBelowOne = Annotated[float, Meta(ge=0, lt=1)]
"""A fraction in [0, 1)."""

MIN_FRACTION = 1e-3

PositiveFraction = Annotated[float, Meta(ge=MIN_FRACTION, le=1)]
"""A fraction in [0.001, 1]."""

DuplexRatio = Annotated[float, Meta(ge=1, le=2)]
"""Ratio of total bidirectional bandwidth to one-way bandwidth."""

RatioAtLeastOne = Annotated[float, Meta(ge=1, le=1e12)]
"""A ratio of at least 1."""

Seconds = Annotated[float, Meta(ge=0, le=1e9)]
"""A non-negative time in seconds; the upper limit is about 31 years."""

PositiveSeconds = Annotated[float, Meta(gt=0, le=1e9)]
"""A positive time in seconds."""

DelaySeconds = Annotated[float, Meta(ge=0, le=1e5)]
"""A deliberate delay in seconds, up to about a day. The limit keeps the delay within a
64-bit count of nanoseconds even after multiplication by a `SlowdownFactor` factor."""

SlowdownFactor = Annotated[float, Meta(ge=1, le=1e4)]
"""Slowdown factor: the duration of a slow step relative to a normal one."""

CoefficientOfVariation = Annotated[float, Meta(ge=0, le=100)]
"""Coefficient of variation: the standard deviation divided by the mean."""

PeriodSeconds = Annotated[float, Meta(ge=1e-6, le=1e9)]
"""Interval in seconds after which a random state is resampled."""

MAX_BIT_RATE = 1e18
"""Largest link bandwidth in bit/s, at which transfers are practically instantaneous."""

MIN_BIT_RATE = 1e3
"""Smallest link bandwidth in bit/s."""

BitRate = Annotated[
    float, Meta(ge=0, le=MAX_BIT_RATE, extra={MIN_POSITIVE_KEY: MIN_BIT_RATE})
]
"""Bandwidth in bit/s; 0 means unlimited or unknown."""

PositiveBitRate = Annotated[float, Meta(ge=MIN_BIT_RATE, le=MAX_BIT_RATE)]
"""Bandwidth in bit/s that must not be 0."""

PacketBytes = Annotated[int, Meta(ge=576, le=65_535)]
"""Maximum transmission unit (MTU) of a link, in bytes."""

FittedBitRate = Annotated[float, Meta(ge=0, le=1e300)]
"""Fitted bandwidth in bit/s; huge if time barely grows with size, 0 if it does not."""

Concentration = Annotated[float, Meta(gt=0, le=1e9, extra={MIN_POSITIVE_KEY: 1e-6})]
"""Dirichlet concentration. At the lower limit a class falls on a single rank, and at
the upper limit it is split evenly."""

"""The answer of the standard benchmark: throughput by algorithm, condition and size.

The answer uses these terms:

derived       a throughput that is computed from other trials, and has not run
extrapolated  a prediction for more workers, or for models that differ more, than it
              was fitted to
invalid       the workers' models kept drifting apart
DAMAGED       a checked transfer was lost, doubled or torn
leader        an algorithm that no other beats beyond the uncertainty; the winner is the
              leader that is advised
one node      all-reduce without a network, which is listed if it beats an algorithm; on
              a single node, one rank takes its place
safe choice   the best all-reduce, if the advised algorithm's gain is uncertain
unconfirmed   no trial has run the advised accumulation, message width or remedy
your DDP      the user's present run, with the batch of ``--global-batch``
"""

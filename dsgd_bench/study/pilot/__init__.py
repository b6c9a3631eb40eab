"""The pilot that chooses a target, a learning rate and a budget for a new problem.

It chooses only the settings that the study does not write:

``measure.target``
    All-reduce's median training loss after the `target_steps`, on 8 ranks. The target
    is raised if a seed would need 30 % more steps than that, or if it is within two
    standard errors of the runs' final loss.
All-reduce's learning rate
    The rate that needs the fewest samples, for each global batch; see `baseline`, and
    `workload_table` for a workload.
The other learning rates
    With SGD, `derived_searches` scales all-reduce's rate by the ratio that the digits
    have. With another optimizer, every algorithm starts from all-reduce's rate. For
    Adam's family, that is multiplied by √n for the n workers of a decentralized
    algorithm. A rate that fails in a test run is halved. The period of local steps is
    never searched.
``study.budget``
    All-reduce gets 1.8 to 2.4 times the steps to the target. Every other budget has the
    same ratio to all-reduce's as on the digits.
A workload's ``measure.sample``
    As many samples as keep the evaluation near a fifth of the training, but at least
    256.

If the study writes ``optimizer.lr`` or ``optimizer.momentum``, or sweeps a setting of
the optimizer, all algorithms share one rate; see `rules`.
"""

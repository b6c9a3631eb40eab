"""Problem plug-in template: linear regression on noisy points.

Replace the loss and the gradient with your model's, then use it in any study:

    dsgd-bench plan smoke --set problem.kind=my_problem.py:MyProblem
"""

import numpy as np


class MyProblem:
    """Least-squares fit of a line; the loss is half the mean squared error.

    The keyword-only arguments are settings, which a study can sweep, as in
    ``problem.noise = [0.1, 0.2]``. `seed` is the trial's seed, so data generated from
    it are identical on all ranks.
    """

    def __init__(self, *, points: int = 1536, noise: float = 0.1, seed=0):
        random = np.random.default_rng(seed)
        self.samples = points  # size of the training set
        self.dimension = 2  # number of parameters; the model is one flat vector
        self.inputs = np.stack([random.uniform(-1, 1, points), np.ones(points)], axis=1)
        self.outputs = self.inputs @ [2, 1] + noise * random.normal(size=points)

    def initial(self):
        """Return the initial model. Optional; the default is all zeros."""
        return np.zeros(2)

    def gradient(self, x, indices, out):
        """Write the mean gradient of the mini-batch into `out`; return the loss."""
        inputs = self.inputs[indices]
        off = inputs @ x - self.outputs[indices]
        out[:] = inputs.T @ off / len(indices)
        return 0.5 * np.mean(off**2)

    def evaluate(self, x):
        """Return the loss on all samples, and optionally an accuracy. Optional."""
        return 0.5 * np.mean((self.inputs @ x - self.outputs) ** 2)

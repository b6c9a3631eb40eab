"""Simulate a part of the shipped sweep, and print the result of each condition.

    python sweep.py

Replace `db.simulate` with `db.run` to measure the same trials on MPI ranks.
"""

import dsgd_bench as db

CHANGES = {
    "axes.algorithms": ["adpsgd", "sgp"],  # --algorithms; all-reduce always runs
    "axes.slowdowns": ["none", "4x", "delays"],  # --slowdowns
    "study.ranks": 4,
}


def main() -> None:
    """Write the trials to ``results/sweep``, and print the answer."""
    study = db.read_study("sweep", CHANGES)
    results = db.simulate(study)
    print(results.report.brief())


if __name__ == "__main__":
    main()

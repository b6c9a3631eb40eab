"""Configuration records for trials, machines, networks and batch systems.

Algorithms, problems, graphs and slowdowns each have a `plugins.registry.Registry`. A
study selects an entry by its registered name, or names a plug-in by its location:
``mine.py:my_sgd`` or ``package.module:my_sgd`` (see `dsgd_bench.plugins`).
"""

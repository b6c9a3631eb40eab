"""``dsgd-bench replay``: what-if analysis of a finished run by simulation.

`recorded_run` reads the trace, `engine` simulates one scenario, `whatif` chooses and
compares the scenarios, and `tables` prints the results.
"""

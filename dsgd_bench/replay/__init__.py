"""``dsgd-bench replay``: what-if analysis of a finished run by simulation.

`record` reads the trace, `scenes` simulates one scenario, `whatif` chooses and compares
the scenarios, and `tables` prints the results.
"""

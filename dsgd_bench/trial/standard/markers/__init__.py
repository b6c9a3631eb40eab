"""Marked gradients: a benchmark's measurement and check of what an algorithm exchanged.

Some elements of every gradient are overwritten, so that the same elements of a model
list the weights of the gradients that it contains. See `layout` for these elements,
`marking` for the work in each step and the check after the last one.
"""

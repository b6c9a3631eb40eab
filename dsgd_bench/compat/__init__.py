"""Old names that keep working: import paths, classes, functions and settings.

The rest of the package uses only the current names.
"""

"""Warnings of mistakes that show in the first steps of a script."""

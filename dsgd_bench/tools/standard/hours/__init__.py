"""Predicted hours to target: marked-gradient statistics, the law and the targets."""

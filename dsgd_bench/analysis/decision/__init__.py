"""The decision of each condition, as records that reports put into words."""

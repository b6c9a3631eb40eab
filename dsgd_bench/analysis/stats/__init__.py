"""Statistics: medians, paired comparisons and their confidence intervals."""

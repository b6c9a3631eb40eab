"""The choice of forms and of confirming trials, by their predicted hours."""

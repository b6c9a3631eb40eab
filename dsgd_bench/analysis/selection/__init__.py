"""Selection of the trials that belong to the latest settings of a results folder."""

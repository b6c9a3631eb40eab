"""A script's optimizers, loaders and streams, in the forms that trials use."""

"""`dsgd-bench papers`: the experiments that test the claims of the four core papers."""

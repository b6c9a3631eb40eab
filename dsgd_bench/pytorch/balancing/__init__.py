"""Load balancing in a training loop: `BalancedSampler`, and the idle-time warning."""

"""Rankings from short training runs in the simulator."""

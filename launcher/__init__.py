"""Process supervision on one machine: which processes should run, and how to start and stop them."""

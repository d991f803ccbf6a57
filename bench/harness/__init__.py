"""What all benchmarks share: options, result files, statistics, and the observation of processes."""

"""The databases that the benchmarks start, and the loads that they run on them."""

"""Benchmarks of throughput on one host: against replicated peers, with small caches, and through the gateway."""

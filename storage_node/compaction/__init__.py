"""Schedules the compaction and compression of layers."""

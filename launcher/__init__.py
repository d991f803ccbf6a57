"""Process supervision on one machine: which processes should run, which do, and how to start and stop
them.
"""

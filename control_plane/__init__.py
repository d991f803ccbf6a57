"""The control plane: promotes writers, places and repairs segments, and manages clusters and machines.

Each folder is one feature. Its `rules` modules are pure, its `controller` modules run the loops, and its `rpc`
modules handle requests. service.py is the process, and wiring.py connects the features.
"""

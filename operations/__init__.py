"""The work on databases that takes many steps: imports, prepared clones, comparisons and undo.

Nothing here prints or parses a command line. Commands call it, and so does the worker of a stored operation.
"""

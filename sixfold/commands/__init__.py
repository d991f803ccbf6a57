"""One folder for each group of commands or everyday verb. sixfold/cli/tree.py lists them.

A folder has its commands in verbs.py, and beside it the code that only they use. Without such code, it is one module.
"""

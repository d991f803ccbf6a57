"""One module for each group of commands or everyday verb. sixfold/cli/tree.py lists them."""

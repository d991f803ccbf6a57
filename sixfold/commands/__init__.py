"""One module for each command or group of commands. sixfold/cli.py lists them."""

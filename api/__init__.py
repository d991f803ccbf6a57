"""Answers the calls of AWS's tools, and serves the console. It asks the control plane, as the command line does."""

"""Runs an operation that the control plane has stored, in a worker process or in the user's command.

A worker gives a token no new rights. It logs in as the superuser, so it needs the role `admin`. It passes no script
to a program that would obey commands in it, and has none of the owner's password files or client certificates. If an
operation needs any of these, the command claims it, and runs the same steps with its user's rights.
"""

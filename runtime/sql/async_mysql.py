"""Imports aiomysql, also under a user ID that has no name, as is common in containers.

Its import asks for the user's name, and does not expect the error that Python raises since 3.13.
"""

import getpass
import os

try:
    getpass.getuser()
except (KeyError, OSError):
    os.environ["LOGNAME"] = str(os.getuid())

import aiomysql

__all__ = ["aiomysql"]

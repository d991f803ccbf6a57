"""The command line."""

from cluster.versions import VERSION

__version__ = VERSION

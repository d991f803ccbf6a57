"""The errors of commands. Each is printed as one line, with exit status 1."""


class CommandFailed(Exception):
    """A valid command failed. The message is all that the user sees."""


class OlderCluster(CommandFailed):
    """The deployment still runs an older release, which does not support the request."""

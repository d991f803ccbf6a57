"""The error that the engines share with the parts of an instance below them."""


class EngineError(Exception):
    """The engine cannot do what it was asked to do. The message tells the user what to change."""

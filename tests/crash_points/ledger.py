"""What a database must contain after each transaction of a history."""


class Ledger:
    """The states of a history, each with the number of the volume's commits when it was acknowledged."""

    def __init__(self) -> None:
        self._states: list[tuple[int, object]] = []
        self._next_at = 0

    def add(self, commits: int, state: object) -> None:
        self._states.append((self._next_at or commits, state))
        self._next_at = 0

    def add_next_at(self, commits: int) -> None:
        """The next state is acknowledged already, but cannot be read yet."""
        self._next_at = commits

    def check(self, commits: int, found: object) -> None:
        """The state after this many commits must be the last acknowledged one, or the next."""
        last = sum(acknowledged <= commits for acknowledged, _ in self._states) - 1
        allowed = [state for _, state in self._states[last : last + 2]]
        assert found in allowed, f"the server has {found} instead of one of {allowed}"

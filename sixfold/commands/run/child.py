"""Runs the user's program in the foreground, and passes on signals and its exit status as a shell would."""

import signal
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Final, NamedTuple, NoReturn

from runtime.system.linux import exit_with_parent

_FROM_KEYS: Final = {signal.SIGINT, signal.SIGQUIT}
_PASSED_ON: Final = {*_FROM_KEYS, signal.SIGTERM, signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2}
_SI_KERNEL: Final = 0x80

# The exit statuses of a shell
_NOT_EXECUTABLE: Final = 126
_NOT_FOUND: Final = 127
_SIGNALLED: Final = 128


class Outcome(NamedTuple):
    """How a program has ended."""

    status: int
    interrupted: int = 0
    """The exit status for the last signal that was passed on, or 0 if there was none."""
    by_terminal: bool = False
    """Whether a key has sent that signal."""

    @property
    def is_ctrl_c(self) -> bool:
        """Whether SIGINT has made it fail. Programs such as pytest choose a status of their own after Ctrl-C."""
        is_sigint = self.interrupted == _SIGNALLED + signal.SIGINT
        return is_sigint and (self.status == self.interrupted or (self.by_terminal and self.status != 0))


class CtrlC(BaseException):
    """The user has interrupted the run."""


@contextmanager
def exiting_on_signals() -> Iterator[None]:
    """While no program runs, let a signal unwind the block, so that the cleanup is over when this process exits.

    After CtrlC, the process dies of SIGINT. A shell goes on with its script after any exit status.
    """

    def leave(number: int, _: object) -> NoReturn:
        raise CtrlC if number == signal.SIGINT else SystemExit(_SIGNALLED + number)

    for number in _PASSED_ON:
        if signal.getsignal(number) is not signal.SIG_IGN:
            signal.signal(number, leave)
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # otherwise the kernel may discard a child's exit status
    try:
        yield
    except CtrlC:
        die_of_sigint()


def die_of_sigint() -> NoReturn:
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    signal.raise_signal(signal.SIGINT)
    sys.exit(_SIGNALLED + signal.SIGINT)  # the first process of a container cannot signal itself


def run_child(
    words: Sequence[str], environment: Mapping[str, str], *, is_preparation: bool = False
) -> Outcome:
    """Run a program to its end. A preparation leaves standard input and output to the program after it."""
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, {*_PASSED_ON, signal.SIGCHLD})

    def in_child() -> None:
        exit_with_parent(signal.SIGTERM)  # unlike SIGKILL, this lets it stop its own children
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)

    try:
        child = subprocess.Popen(
            words,
            env=environment,
            stdin=subprocess.DEVNULL if is_preparation else None,
            stdout=sys.stderr if is_preparation else None,
            close_fds=False,  # those of the caller, as in `<(...)`; ours are not inheritable
            preexec_fn=in_child,
        )
    except OSError as error:
        print(f"sixfold: cannot run {words[0]}: {error.strerror}", file=sys.stderr)
        return Outcome(_NOT_FOUND if isinstance(error, FileNotFoundError) else _NOT_EXECUTABLE)
    else:
        return _wait(child)
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def _wait(child: "subprocess.Popen[bytes]") -> Outcome:
    interrupted, by_terminal = 0, False
    while (status := child.poll()) is None:
        received = signal.sigwaitinfo({*_PASSED_ON, signal.SIGCHLD})
        if (number := received.si_signo) == signal.SIGCHLD:
            continue
        # A terminal sends Ctrl-C to the child, too, which would take a second one for an order to skip its cleanup.
        if not (is_key := number in _FROM_KEYS and received.si_code == _SI_KERNEL):
            child.send_signal(number)
        if signal.getsignal(number) is not signal.SIG_IGN:
            interrupted, by_terminal = _SIGNALLED + number, is_key
    return Outcome(status if status >= 0 else _SIGNALLED - status, interrupted, by_terminal)

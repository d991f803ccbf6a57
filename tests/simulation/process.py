"""A simulated process: a set of tasks that are killed together.

Everything that `spawn` starts belongs to the process, and so does everything that this starts in turn,
because tasks inherit their creator's context. `kill` acts like SIGKILL: no task continues, and the disk and
network are already gone when its `finally` blocks run.

A run of a fast path (runtime/fast_path.py) spans virtual time. The loop ends and books it before any callback
of the process, except for those in the context `outside`: the network, the engine's programs, and the steps
of the run itself.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextvars import ContextVar, copy_context
from typing import Any, Final, TypeVar

T = TypeVar("T")

_TASKS: Final = 100
"""Completed tasks are dropped when the list is this long."""

current_process: ContextVar["Process | None"] = ContextVar("current_process", default=None)
is_outside: ContextVar[bool] = ContextVar("is_outside", default=False)


class Process:
    """A group of tasks that can be frozen, resumed and killed."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.alive = True
        self.paused = False
        """Frozen, as by SIGSTOP: none of its callbacks run until `resume`."""
        self.deferred: list[asyncio.Handle] = []
        """The callbacks that became due while it was frozen."""
        self.run: Callable[[], None] | None = None
        """During a run of a fast path: the function that ends and books it."""
        self.is_blocked = False
        """The run waits for a sync or a commit, so it cannot end."""
        self.held: list[asyncio.Handle] = []
        """The callbacks that wait for the end of the run."""
        self._inside = copy_context()
        self._inside.run(current_process.set, self)
        self._inside.run(is_outside.set, False)
        self.outside = self._inside.copy()
        """For callbacks that stop with the process, but are not work for its event loop."""
        self.outside.run(is_outside.set, True)
        self._tasks: list[asyncio.Task[Any]] = []
        """The running tasks, and some completed ones."""
        self._tasks_max = _TASKS

    def adopt(self, task: asyncio.Task[Any]) -> None:
        self._tasks.append(task)
        if len(self._tasks) > self._tasks_max:
            self._tasks = [each for each in self._tasks if not each.done()]
            self._tasks_max = 2 * len(self._tasks) + _TASKS

    def spawn(self, work: Callable[[], Awaitable[T]], *, outside: bool = False) -> asyncio.Task[T]:
        """Run a task in this process, even if another process is the caller."""

        async def body() -> T:
            return await work()

        context = (self.outside if outside else self._inside).copy()
        return asyncio.get_running_loop().create_task(body(), context=context)

    def call(self, function: Callable[[], T]) -> T:
        """Call this now. The tasks that it starts are work for the process's event loop."""
        return self._inside.copy().run(function)

    def call_soon(self, callback: Callable[[], object]) -> None:
        """Call this in the process's event loop."""
        asyncio.get_running_loop().call_later(0, callback, context=self._inside.copy())

    def begin_run(self, finish: Callable[[], None]) -> None:
        assert self.run is None
        self.run = finish
        asyncio.get_running_loop().runs += 1  # type: ignore[attr-defined]

    def end_run(self) -> None:
        """End the run if there is one. A dead process does not book it."""
        if self.run is None:
            return
        finish, held = self.run, self.held
        self.run, self.held = None, []
        asyncio.get_running_loop().on_run_ended(held)  # type: ignore[attr-defined]
        assert not (self.alive and self.is_blocked)
        self._inside.copy().run(finish)

    def pause(self) -> None:
        assert not self.paused
        self.paused = True
        asyncio.get_running_loop().paused.append(self)  # type: ignore[attr-defined]

    def resume(self) -> None:
        """Continue, and run all callbacks that became due in the meantime."""
        if not self.paused:
            return
        self.paused = False
        deferred, self.deferred = self.deferred, []
        asyncio.get_running_loop().resume(self, deferred)  # type: ignore[attr-defined]

    async def kill(self) -> None:
        """Cancel every task, and return when none is left."""
        self.alive = False
        self.end_run()
        self.resume()
        for _ in range(100):
            tasks = [task for task in self._tasks if not task.done()]
            if not tasks:
                return
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks, timeout=1.0)
        raise AssertionError(f"{self.name} refuses to die: {tasks}")

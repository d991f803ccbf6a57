"""Calls over a stream: each gets its own response, and none waits for ever."""

import asyncio
import gc
import weakref
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

import pytest

from runtime.rpc.calls import Calls, calls_handler
from runtime.rpc.stream_client import connect
from runtime.rpc.stream_server import StreamServer
from tests.harness.waiting import wait_until_async
from volume.errors import DeadlineExceeded, Internal, InvalidRequest, PeerUnavailable, StaleEpoch

_LIMIT_S = 5.0


class _Answers:
    """Handlers for the tests: `echo` responds at once, `wait` when it is released, and `refuse` with an
    error.
    """

    def __init__(self) -> None:
        self.go = asyncio.Event()
        self.began = asyncio.Event()
        self.cancelled = asyncio.Event()

    async def echo(self, request: bytes) -> bytes:
        return request

    async def refuse(self, request: bytes) -> bytes:
        raise StaleEpoch("promise in epoch 1: epoch 2 is promised")

    async def fail(self, request: bytes) -> bytes:
        raise ZeroDivisionError

    async def wait(self, request: bytes) -> bytes:
        self.began.set()
        try:
            await self.go.wait()
        except asyncio.CancelledError:
            self.cancelled.set()
            raise
        return request


@asynccontextmanager
async def _called(unused_s: float = 0.0) -> AsyncIterator[tuple[Calls, _Answers, StreamServer]]:
    answers = _Answers()
    methods = {name: getattr(answers, name) for name in ("echo", "refuse", "fail", "wait")}
    server = StreamServer({"calls": calls_handler(methods)})
    await server.start("127.0.0.1")

    calls = Calls(connect(f"127.0.0.1:{server.port}", "calls"), unused_s)
    try:
        async with asyncio.timeout(_LIMIT_S):
            yield calls, answers, server
    finally:
        await calls.close()
        await server.stop()


async def test_each_call_gets_its_own_answer_whichever_is_ready_first() -> None:
    async with _called() as (calls, answers, _):
        first = asyncio.create_task(calls.call("wait", b"slow", _LIMIT_S))
        await answers.began.wait()
        assert await calls.call("echo", b"quick", _LIMIT_S) == b"quick"
        answers.go.set()
        assert await first == b"slow"


@pytest.mark.parametrize(
    ("method", "expected"),
    [("refuse", StaleEpoch), ("fail", Internal), ("missing", InvalidRequest)],
)
async def test_the_caller_gets_the_error_of_the_method(method: str, expected: type[Exception]) -> None:
    async with _called() as (calls, _, _):
        with pytest.raises(expected):
            await calls.call(method, b"", _LIMIT_S)
        assert await calls.call("echo", b"still here", _LIMIT_S) == b"still here"


async def test_a_method_whose_caller_has_given_up_is_cancelled() -> None:
    async with _called() as (calls, answers, _):
        with pytest.raises(DeadlineExceeded):
            await calls.call("wait", b"", 0.05)
        await answers.cancelled.wait()
        assert await calls.call("echo", b"still here", _LIMIT_S) == b"still here"


async def _stopped(server: StreamServer, calls: Calls) -> None:
    await server.stop()


async def _closed(server: StreamServer, calls: Calls) -> None:
    await calls.close()


@pytest.mark.parametrize("end", [_stopped, _closed])
async def test_a_call_fails_when_the_other_end_is_gone(end: Callable) -> None:  # type: ignore[type-arg]
    async with _called() as (calls, answers, server):
        waiting = asyncio.create_task(calls.call("wait", b"", _LIMIT_S))
        await answers.began.wait()
        await end(server, calls)
        with pytest.raises(PeerUnavailable):
            await waiting
        assert calls.is_closed
        with pytest.raises(PeerUnavailable):
            await calls.call("echo", b"", _LIMIT_S)


async def test_a_stream_ends_when_it_is_unused_but_not_during_a_call() -> None:
    async with _called(unused_s=0.01) as (calls, _, _):
        with pytest.raises(DeadlineExceeded):
            await calls.call("wait", b"", 0.05)
        assert await calls.call("echo", b"still here", _LIMIT_S) == b"still here"
        await wait_until_async(lambda: calls.is_closed)
        with pytest.raises(PeerUnavailable):
            await calls.call("echo", b"", _LIMIT_S)


async def test_an_idle_stream_does_not_keep_the_caller_of_a_refused_call_alive() -> None:
    """The error's traceback refers to the caller's variables, which may be a role with all its caches."""

    async def refused(calls: Calls) -> weakref.ref:
        variable = asyncio.Event()
        with pytest.raises(StaleEpoch):
            await calls.call("refuse", b"", _LIMIT_S)
        return weakref.ref(variable)

    async with _called() as (calls, _, _):
        variable = await asyncio.create_task(refused(calls))
        gc.collect()
        assert variable() is None

"""An instance's RPC handler for proto/load.proto."""

from collections.abc import Awaitable, Callable

from clients.load import empty_summary, reply_of
from cluster.load import ClientSession
from db_instance.config import InstanceConfig
from db_instance.engines.engine import EngineError
from db_instance.load.history import LoadHistory
from db_instance.load.statements import without_literals
from proto import load_pb2 as pb


class LoadHandlers:
    """Reports the load and the sessions of one instance. No statement leaves it with its literals."""

    def __init__(
        self,
        config: InstanceConfig,
        history: LoadHistory,
        sessions: Callable[[], Awaitable[list[ClientSession]]],
    ) -> None:
        self._config = config
        self._history = history
        self._sessions = sessions

    async def get_load(self, request: pb.GetLoadRequest) -> pb.GetLoadReply:
        summary, problems, sessions = empty_summary(request), [], []
        try:
            await self._history.summarize(summary)
        except OSError as error:
            problems.append(f"its stored load cannot be read: {error.strerror}")
        try:
            sessions = await self._sessions() if request.sessions else []
        except (EngineError, TimeoutError):
            problems.append("its engine is not responding, so its sessions are missing")
        reply = reply_of(summary)
        for session in sessions:
            shown = session._replace(statement=without_literals(self._config.engine, session.statement))
            reply.sessions.add(instance=self._config.id, **shown._asdict())
        for reason in problems:
            reply.problems.add(instance=self._config.id, reason=reason)
        return reply

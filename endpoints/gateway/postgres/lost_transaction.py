"""Serves a client whose writer was lost inside a transaction, until the client ends the transaction."""

import asyncio
from typing import Final

from endpoints.gateway.connection import Connection
from endpoints.gateway.postgres.failed_transaction import FailedTransaction
from endpoints.gateway.postgres.messages import TERMINATE, WHOLE_BYTES_MAX, BadMessage, fatal, whole_messages
from endpoints.gateway.postgres.protocol_state import ProtocolState

_LIFETIME_S: Final = 600.0
_ENDED: Final = fatal("08006", "the writer was lost, and with it this session and its transaction")


class LostTransaction:
    """A session whose transaction was lost.

    The session is closed when the client ends the transaction, because the transaction may have taken an
    advisory lock, which a rollback does not release.
    """

    def __init__(self, client: Connection, exchange: ProtocolState, unsent: bytes) -> None:
        self._client = client
        self._transaction = FailedTransaction(exchange.waiting, exchange.is_open)
        self._unanswered = b""
        self._deadline = asyncio.get_running_loop().call_later(_LIFETIME_S, self._end)
        client.write(self._transaction.first_response)
        client.unread[:0] = unsent
        client.pair(client)  # backpressure: stop reading a client that reads no responses
        client.follow(self._on_client, self._deadline.cancel)

    def _on_client(self, data: bytes) -> None:
        data, at = self._unanswered + data, 0
        try:
            for whole in whole_messages(data):
                if whole == TERMINATE:
                    return self._client.close()
                at += len(whole)
                self._client.write(self._transaction.answer(whole))
                if self._transaction.is_over:
                    return self._end()
        except BadMessage:
            return self._end()
        self._unanswered = data[at:]
        if len(self._unanswered) > WHOLE_BYTES_MAX:
            self._end()

    def _end(self) -> None:
        self._client.write(_ENDED)
        self._client.close()

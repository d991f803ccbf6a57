"""The operations of the Data API."""

import asyncio
from typing import Final

from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from api.control_client import ControlClient
from api.data import results
from api.data.connections import Connections, Limits
from api.data.parameters import read_parameters
from api.data.results import MAX_JSON_BYTES, MAX_RESULT_BYTES, DiscardedRows, Result, Rows
from api.data.session import DataSession
from api.data.target import CallTarget, find_target
from api.errors import ApiError, bad_request
from api.protocols.json_protocol import read_json
from api.records import Fields
from cluster.security.roles import Action
from runtime.aws.signature import SignatureScope
from volume.errors import NotAllowed, VolumeError

_STATUS: Final = {
    "DatabaseNotFoundException": 404,
    "TransactionNotFoundException": 404,
    "ServiceUnavailableError": 503,
    "DatabaseUnavailableException": 504,
}


class DataApi:
    """The HTTP handler of the Data API (`rds-data`)."""

    def __init__(self, limits: Limits | None = None) -> None:
        self._connections = Connections(limits or Limits())
        self._operations = {
            "/Execute": ("ExecuteStatement", self._execute),
            "/BatchExecute": ("BatchExecuteStatement", self._batch_execute),
            "/BeginTransaction": ("BeginTransaction", self._begin),
            "/CommitTransaction": ("CommitTransaction", self._commit),
            "/RollbackTransaction": ("RollbackTransaction", self._rollback),
        }

    async def answer(
        self, control: ControlClient, request: Request, body: bytes, _: SignatureScope
    ) -> Response:
        try:
            reply = await self.call(control, request.scope["path"], body)
        except ApiError as error:
            raise ApiError(error.code, error.message, _STATUS.get(error.code, error.status)) from None
        return await asyncio.to_thread(JSONResponse, reply)

    async def call(self, control: ControlClient, path: str, body: bytes) -> Fields:
        if path not in self._operations:  # Aurora, too, has ExecuteSql only for Serverless v1
            known = ", ".join(name for name, _ in self._operations.values())
            raise bad_request(f"The Data API does not support {path[1:64]}. Use {known}.")
        name, operation = self._operations[path]
        try:
            control = await control.admit(Action.USE, f"rds-data:{name}")
            given = await asyncio.to_thread(read_json, "rds-data", name, body, "BadRequestException")
            target = await find_target(control, given)
        except NotAllowed as error:
            raise ApiError("AccessDeniedException", str(error), 403) from None
        except VolumeError as error:
            raise ApiError(
                "ServiceUnavailableError", f"The control plane is not responding: {error}"
            ) from None
        try:
            return await operation(target, given)
        except NotAllowed as error:
            await control.note(f"rds-data:{name}", str(error))
            raise ApiError("AccessDeniedException", str(error), 403) from None

    async def _execute(self, target: CallTarget, given: Fields) -> Fields:
        parameters = await asyncio.to_thread(read_parameters, given.get("parameters", ()))
        rows = Rows(MAX_JSON_BYTES if given.get("formatRecordsAs") == "JSON" else MAX_RESULT_BYTES)
        describe = given.get("includeResultMetadata", False)
        result = await self._connections.run(
            target,
            given.get("transactionId", ""),
            lambda session: session.run(given["sql"], parameters, rows, describe=describe),
            continue_after_timeout=given.get("continueAfterTimeout", False),
        )
        return await asyncio.to_thread(results.answer, result, given)

    async def _batch_execute(self, target: CallTarget, given: Fields) -> Fields:
        """Run a batch. Outside a transaction, it runs in one of its own, so it is atomic."""
        sets = await asyncio.to_thread(list, map(read_parameters, given.get("parameterSets", ())))
        transaction_id = given.get("transactionId", "")

        async def run_all(session: DataSession) -> list[Fields]:
            if not transaction_id:
                await session.begin()
            updates = [_update(await session.run(given["sql"], each, DiscardedRows())) for each in sets]
            if not transaction_id:
                await session.commit()
            return updates

        return {"updateResults": await self._connections.run(target, transaction_id, run_all)}

    async def _begin(self, target: CallTarget, _: Fields) -> Fields:
        return {"transactionId": await self._connections.begin(target)}

    async def _commit(self, target: CallTarget, given: Fields) -> Fields:
        await self._connections.commit(target, given["transactionId"])
        return {"transactionStatus": "Transaction Committed"}

    async def _rollback(self, target: CallTarget, given: Fields) -> Fields:
        await self._connections.rollback(target, given["transactionId"])
        return {"transactionStatus": "Rollback Complete"}


def _update(result: Result) -> Fields:
    return {"generatedFields": results.generated_fields(result)}

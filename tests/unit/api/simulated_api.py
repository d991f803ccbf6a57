"""The API's handlers in front of a simulated deployment. Every response is checked against botocore's model."""

import asyncio
from urllib.parse import urlencode

from botocore.parsers import create_parser
from botocore.serialize import create_serializer
from botocore.validate import validate_parameters
from starlette.requests import Request

from api import autoscaling
from api.control_client import Caller, ControlClient
from api.current_request import REQUEST_REGION
from api.errors import ApiError, from_control_error
from api.protocols.json_protocol import service_model
from api.rds import dispatch as rds
from api.secretsmanager import dispatch as secrets
from cluster.security.roles import ROOT_KEY_PRINCIPAL
from runtime.aws.signature import REGION
from tests.simulation.process import Process
from volume.errors import VolumeError

_HANDLERS = {"rds": rds.answer, "secretsmanager": secrets.answer, autoscaling.SERVICE: autoscaling.answer}
_COMMON_TO_RDS = ("InvalidParameterValue", "InvalidParameterCombination")


async def _without_thread(_executor, function):
    return function()


class Api:
    """A client of one service. A call returns the response, or the code of its error."""

    def __init__(self, world, service="rds", who=ROOT_KEY_PRINCIPAL, region=REGION):
        host = world.network.host(f"{service} of {who.name} in {region}", Process("api"))
        address, caller = world.deployments[0].control, Caller(who, "127.0.0.1", "api")
        self.control = ControlClient(host, address, world.directory / "api", caller)
        self._service, self.region = service, region
        self.message = ""
        """The message of the last error."""
        self.model = rds.CODEC.model if service == "rds" else service_model(service)
        asyncio.get_running_loop().run_in_executor = _without_thread

    async def __call__(self, action, **given):
        operation, protocol = self.model.operation_model(action), self.model.protocol
        sent = create_serializer(protocol).serialize_to_request(given, operation)
        body = urlencode(sent["body"]).encode() if protocol == "query" else sent["body"]
        headers = [(name.lower().encode(), value.encode()) for name, value in sent["headers"].items()]
        REQUEST_REGION.set(self.region)
        try:
            request = Request({"type": "http", "headers": headers})
            response = await _HANDLERS[self._service](self.control, request, body, None)
        except (ApiError, VolumeError) as raised:
            error = raised if isinstance(raised, ApiError) else from_control_error(raised)
            common = _COMMON_TO_RDS if self._service == "rds" else ()
            assert error.code in (*common, *(each.error_code for each in operation.error_shapes)), action
            print(action, error.code, error.message)  # pytest shows it if the test fails
            self.message = error.message
            return error.code
        received = {"body": response.body, "headers": {}, "status_code": 200}
        found = create_parser(protocol).parse(received, operation.output_shape)
        del found["ResponseMetadata"]
        if operation.output_shape:
            validate_parameters(found, operation.output_shape)
        return found

    async def must(self, action, **given):
        found = await self(action, **given)
        assert isinstance(found, dict), (action, found)
        return found

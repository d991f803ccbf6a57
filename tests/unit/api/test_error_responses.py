"""An error of a JSON service has the name by which that service's clients catch it."""

import pytest
from botocore.parsers import create_parser
from starlette.requests import Request

from api.app import error_response
from api.errors import from_control_error, invalid, invalid_combination
from api.protocols.json_protocol import service_model
from volume.errors import NotAllowed, VolumeBusy, VolumeError


def received(service, error):
    scope = f"AWS4-HMAC-SHA256 Credential=a/20270101/us-west-2/{service}/aws4_request"
    sent = error_response(Request({"type": "http", "headers": [(b"authorization", scope.encode())]}), error)
    response = {"body": sent.body, "headers": sent.headers, "status_code": sent.status_code}
    return create_parser("json").parse(response, None)["Error"]


@pytest.mark.parametrize("service", ["application-autoscaling", "rds-data", "secretsmanager"])
def test_shared_errors_have_the_names_of_the_service(service):
    assert received(service, from_control_error(NotAllowed("no")))["Code"] == "AccessDeniedException"
    code = received(service, from_control_error(VolumeError("failed")))["Code"]
    assert code.startswith("Internal") and service_model(service).shape_for_error_code(code)


@pytest.mark.parametrize("error", [invalid("no"), invalid_combination("no")])
def test_cloudwatch_sends_both_the_shape_and_its_query_code(error):
    found, shape = received("monitoring", error), service_model("cloudwatch").shape_for_error_code(error.code)
    assert (found["Code"], found["QueryErrorCode"]) == (error.code, shape.name)


@pytest.mark.parametrize(
    ("client", "attempt", "status"),
    [
        ("terraform-provider-aws/6.46.0", 11, 503),
        ("terraform-provider-aws/6.46.0", 12, 400),
        ("Boto3/1", 12, 503),
    ],
)
def test_terraform_stops_retrying_a_lasting_server_error(client, attempt, status):
    headers = [(b"user-agent", client.encode()), (b"amz-sdk-request", b"attempt=%d; max=25" % attempt)]
    request = Request({"type": "http", "headers": headers})
    assert error_response(request, from_control_error(VolumeBusy("no"))).status_code == status

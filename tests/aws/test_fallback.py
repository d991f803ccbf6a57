"""STS and the fallback, on an API server without a control plane, which the deployment's own key does not need."""

import asyncio
import socket
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import boto3
import pytest
from botocore.config import Config
from botocore.parsers import ResponseParserError

from api.control_client import ControlClient
from api.server.web_server import serve_until
from runtime.aws.fallback import FALLBACK_FILE
from runtime.aws.signature import AccessKey
from runtime.rpc.socket_transport import SocketTransport
from tests.aws.aws_tools import refused

_ONCE = Config(retries={"total_max_attempts": 1}, proxies={})


class _Recorder(BaseHTTPRequestHandler):
    """A fallback that records each request, and answers with the server's `status`."""

    def do_POST(self):
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        self.server.seen.append((self.path, self.headers, body))
        self.send_response(self.server.status)
        self.send_header("Location", f"http://127.0.0.1:{self.server.server_port}/moved")
        self.send_header("Set-Cookie", "session=taken")
        self.send_header("Content-Length", "2")
        self.end_headers()
        self.wfile.write(b"{}")

    do_GET = do_POST

    def log_message(self, *_):
        pass


class _Api:
    """An API server with the access key test:test."""

    def __init__(self, folder, port):
        self.folder, self.url = folder, f"http://127.0.0.1:{port}"

    def forward_to(self, url):
        (self.folder / FALLBACK_FILE).write_text(url)

    def client(self, service, secret="test"):
        keys = {"aws_access_key_id": "test", "aws_secret_access_key": secret}
        return boto3.client(service, "eu-west-1", endpoint_url=self.url, config=_ONCE, **keys)


@pytest.fixture
def api(tmp_path):
    listener, stopping, loop = (
        socket.create_server(("127.0.0.1", 0)),
        asyncio.Event(),
        asyncio.new_event_loop(),
    )
    with socket.socket() as unused:  # no control plane listens there
        unused.bind(("127.0.0.1", 0))

        async def serve():
            control = ControlClient(SocketTransport(), f"127.0.0.1:{unused.getsockname()[1]}", tmp_path)
            await serve_until(stopping, listener, control, AccessKey("test", "test"))
            await control.transport.close()

        thread = threading.Thread(target=loop.run_until_complete, args=[serve()])
        found = _Api(tmp_path, listener.getsockname()[1])
        thread.start()
        yield found
        loop.call_soon_threadsafe(stopping.set)
        thread.join()
    loop.close()


@pytest.fixture
def recorder(api):
    with ThreadingHTTPServer(("127.0.0.1", 0), _Recorder) as server:
        server.seen, server.status = [], 200
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        api.forward_to(f"http://127.0.0.1:{server.server_port}")
        yield server
        server.shutdown()


def test_the_caller_identity_has_the_request_id_of_its_header(api):
    found = api.client("sts").get_caller_identity()
    assert (found["Account"], found["Arn"]) == ("000000000000", "arn:aws:iam::000000000000:root")
    assert (
        found["ResponseMetadata"]["RequestId"] == found["ResponseMetadata"]["HTTPHeaders"]["x-amzn-requestid"]
    )


@pytest.mark.parametrize(
    ("service", "action"),
    [("ec2", "describe_vpcs"), ("iam", "list_roles"), ("kms", "list_keys"), ("s3", "list_buckets")],
)
def test_without_a_fallback_each_protocol_says_how_to_set_one(api, service, action):
    with refused("InvalidAction", "sixfold up --aws-fallback URL"):
        getattr(api.client(service), action)()


def test_other_services_and_alarms_are_forwarded(api, recorder):
    answer = api.client("kms").describe_key(KeyId="alias/mine")
    api.client("cloudwatch").describe_alarms()
    api.client("s3").get_object(Bucket="bucket", Key="a b/ü")
    (_, headers, body), (_, alarm, _), (path, _, _) = recorder.seen
    assert b"alias/mine" in body and headers["host"] == f"127.0.0.1:{recorder.server_port}"
    assert alarm["x-amz-target"].endswith("DescribeAlarms") and path == "/bucket/a%20b/%C3%BC"
    assert "set-cookie" not in answer["ResponseMetadata"]["HTTPHeaders"]


def test_sixfolds_own_services_and_wrong_keys_are_never_forwarded(api, recorder):
    with refused("UnsupportedOperation"):
        api.client("rds").delete_option_group(OptionGroupName="any")
    with refused("InvalidAction", "does not support"):
        api.client("secretsmanager").stop_replication_to_replica(SecretId="any")
    with refused("InvalidAction", "no temporary credentials"):
        api.client("sts").get_session_token()
    with refused("SignatureDoesNotMatch"):
        api.client("kms", secret="wrong").list_keys()
    assert recorder.seen == []


_ARN = "arn:aws:rds:eu-west-1:000000000000:cluster:shop"


@pytest.mark.parametrize(
    ("service", "action", "fields"),
    [
        *(
            ("cloudformation", "create_stack", {"StackName": "shop", "TemplateBody": template})
            for template in (
                '{"Resources": {"Shop": {"Type": "AWS::RDS::DBCluster"}}}',
                "Resources:\n  Login:\n    Type: 'AWS::SecretsManager::Secret'",
                "Resources: {Readers: {Properties: {ScalableDimension: rds:cluster:ReadReplicaCount}}}",
                "Resources: {Inner: {Properties: {TemplateURL: https://bucket.example/inner.yml}}}",
            )
        ),
        ("cloudformation", "update_stack", {"StackName": "shop", "TemplateURL": "https://bucket.example/a"}),
        ("cloudcontrol", "create_resource", {"TypeName": "AWS::RDS::DBCluster", "DesiredState": "{}"}),
        ("resourcegroupstaggingapi", "tag_resources", {"ResourceARNList": [_ARN], "Tags": {"a": "b"}}),
        (
            "backup",
            "start_backup_job",
            {"BackupVaultName": "vault", "ResourceArn": _ARN, "IamRoleArn": "role"},
        ),
        ("pi", "get_resource_metadata", {"ServiceType": "RDS", "Identifier": "db-1"}),
    ],
)
def test_a_request_that_cannot_take_effect_is_refused(api, recorder, service, action, fields):
    with refused("InvalidAction", "fallback"):
        getattr(api.client(service), action)(**fields)
    assert recorder.seen == []


def test_a_refused_feature_names_the_nearest_one_that_works(api):
    with refused("InvalidAction", "Terraform"):  # and not a fallback, which would not help
        api.client("cloudformation").create_stack(StackName="shop", TemplateBody="Type: AWS::RDS::DBCluster")
    with refused("UnsupportedOperation", "on a clone"):
        api.client("rds").create_blue_green_deployment(BlueGreenDeploymentName="next", Source=_ARN)


def test_a_stack_that_only_mentions_a_cluster_is_forwarded(api, recorder):
    template = f"Resources: {{Role: {{Type: AWS::IAM::Role, Properties: {{Resource: {_ARN}}}}}}}"
    with pytest.raises(ResponseParserError):  # the recorder does not answer in XML
        api.client("cloudformation").create_stack(StackName="roles", TemplateBody=template)
    assert len(recorder.seen) == 1


def test_a_redirect_is_not_followed(api, recorder):
    recorder.status = 307
    with refused("307"):
        api.client("kms").list_keys()
    assert [path for path, _, _ in recorder.seen] == ["/"]


def test_a_fallback_that_is_down_or_is_sixfold_is_reported(api):
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        api.forward_to(f"http://127.0.0.1:{unused.getsockname()[1]}")
        with refused("ServiceUnavailable", "check that it runs"):
            api.client("kms").list_keys()
    api.forward_to(api.url)
    with refused("InvalidAction", "leads to Sixfold"):
        api.client("kms").list_keys()


def test_a_web_page_cannot_use_a_weak_key(api):
    sts = api.client("sts")
    sts.meta.events.register("before-send", lambda request, **_: request.headers.update(Origin=api.url))
    with refused("AccessDenied", "browser"):
        sts.get_caller_identity()

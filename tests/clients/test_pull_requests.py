"""A clone for each pull request: the action with a clone token, and an application at the URL that it prints."""

import json
import re
import shutil
import subprocess
import sys
from contextlib import suppress
from functools import partial
from urllib.parse import quote, urlsplit
from urllib.request import urlopen

import boto3
import pytest
from botocore.exceptions import ClientError

from clients.deployment.access import connect
from cluster.security.roles import aws_secret_of, key_id_of
from proto.clusters_pb2 import ChangeClusterRequest
from sixfold.testing.drivers import DRIVERS, rows
from tests.clients.action_runner import ACTION, run_action
from tests.harness.tools import lacks

_ROOT = ACTION.parents[1]
_ROLE = {
    "postgres": "CREATE USER ci_app PASSWORD 'of-source'; GRANT ALL ON SCHEMA public TO ci_app; GRANT ALL ON people TO ci_app",
    "mysql": "CREATE USER ci_app IDENTIFIED BY 'of-source'; GRANT ALL ON main.* TO ci_app",
}
_EMAILS = "SELECT email FROM people"


@pytest.fixture(params=["postgres", pytest.param("mysql", marks=pytest.mark.long)])
def cluster(request):
    is_mysql = request.param == "mysql"
    found = request.getfixturevalue("mysql").cluster if is_mysql else request.getfixturevalue("reused")
    table = "CREATE TABLE people (id int PRIMARY KEY, email text); INSERT INTO people VALUES (1, 'real')"
    found.must("sql", f"{table}; {_ROLE[found.engine]}")
    yield found
    for name in _names(found) & {"pr-1", "masked"}:
        found.must("clusters", "delete", name)
    found.must("sql", f"DROP TABLE people; {'' if is_mysql else 'DROP OWNED BY ci_app;'} DROP USER ci_app")


def _names(cluster):
    return {each["name"] for each in json.loads(cluster.must("clusters", "--json"))}


def _token(cluster, source="main"):
    return json.loads(cluster.must("tokens", "create", "ci", "--clones-of", source, "--json"))["token"]


def _action(cluster, workspace, source="main"):
    inputs = {"control": cluster.spec().control.address, "token": _token(cluster, source), "source": source}
    return partial(run_action, workspace, **inputs, name="pr-1", login="ci_app")


def _outputs(outcome):
    assert outcome.succeeded, outcome.log
    return outcome.outputs


def _ask(cluster, url, query=_EMAILS):
    with DRIVERS[cluster.engine].connect(url) as session:
        return [each for (each,) in rows(session, query)]


def _admits(cluster, url):
    with suppress(DRIVERS[cluster.engine].error):
        return bool(_ask(cluster, url))
    return False


def test_the_life_of_a_pull_request(cluster, tmp_path):
    act = _action(cluster, tmp_path)
    first = _outputs(opened := act(ttl="1 hour"))
    url, password, parts = first["url"], first["password"], urlsplit(first["url"])
    assert [line for line in opened.log.splitlines() if password in line] == [f"::add-mask::{password}"]
    assert act.keywords["token"] not in opened.log and first["reused"] == "false"
    where = (parts.scheme, parts.hostname, str(parts.port), parts.username, parts.path[1:], parts.password)
    subprocess.run([sys.executable, "-m", "tests.clients.django_site", *where], cwd=_ROOT, check=True)

    assert _outputs(act()) == first | {"reused": "true"}
    assert _ask(cluster, url, "SELECT username FROM auth_user") == ["ada"]
    cluster.must("sql", "UPDATE people SET email = 'newer'")
    assert _outputs(act(command="reset"))["url"] == url
    assert _ask(cluster, url) == ["newer"] and not _admits(cluster, url.replace(password, "of-source"))
    with urlopen(f"http://{cluster.spec().control.metrics}/metrics") as metrics:
        assert b'sixfold_token_clones{token="ci"} 1' in metrics.read()
    assert not any(password in log for log in cluster.logs().values())

    for _ in range(2):
        _outputs(act(command="delete"))
    assert "pr-1" not in _names(cluster)


@pytest.mark.long
def test_a_masked_source_a_new_token_and_a_privileged_role(cluster, tmp_path):
    (script := tmp_path / "mask.sql").write_text("UPDATE people SET email = 'masked';")
    printed = cluster.must("clone", "masked", "--prepare", script, "--login", "ci_app")
    assert _ask(cluster, printed.split()[-1]) == ["masked"]
    act = _action(cluster, tmp_path, "masked")
    assert "sixfold gets no password" in act(login="sixfold").log and "pr-1" not in _names(cluster)
    assert not act(source="main").succeeded and not act(command="delete", name="masked").succeeded
    old, new = _outputs(act())["url"], _outputs(act(token=_token(cluster, "masked")))["url"]
    assert _ask(cluster, new) == ["masked"] and not _admits(cluster, old)
    cluster.must(
        "sql",
        "--cluster",
        "masked",
        "DROP USER ci_app" if cluster.engine == "mysql" else "ALTER ROLE ci_app SUPERUSER",
    )
    assert "ci_app gets no password" in act(command="reset").log
    assert "ci_app gets no password" in cluster.must("status", "--cluster", "pr-1")


@pytest.mark.long
@pytest.mark.parametrize("cluster", ["postgres"], indirect=True)
def test_the_password_works_through_the_gateway_on_a_reader_and_after_a_failover(cluster):
    made = json.loads(cluster.must("clone", "pr-1", "--login", "ci_app", "--gateway", "--json"))
    cluster.must("instances", "add", "--cluster", "pr-1")
    for each in cluster.spec().instances_of("pr-1"):
        assert _ask(cluster, made["url"].replace(made["endpoint"], each.sql)) == ["real"]
    cluster.must("failover", "--cluster", "pr-1")
    assert _ask(cluster, made["url"]) == ["real"]
    assert not _admits(cluster, made["url"].replace(made["password"], "of-source"))


@pytest.mark.long
def test_a_refused_upgrade_leaves_no_clone(reused, monkeypatch):
    monkeypatch.setenv("SIXFOLD_TOKEN", _token(reused))
    refused = reused.run("clone", "pr-1", "--upgrade", "18", "--control", reused.spec().control.address)
    assert "pr-1 was not created" in refused.stderr and "pr-1" not in _names(reused)


def test_inputs_stay_text(reused, tmp_path):
    act = _action(reused, tmp_path)
    outcome = act(name="--help $(touch made) `touch made` ##[error]")
    assert "not a valid name" in outcome.log and not (tmp_path / "made").exists()
    assert "##[" not in re.sub(r"(?s)::stop-commands::(\w+)\n.*?\n::\1::", "", outcome.log)
    for wrong in (
        {"token": ""},
        {"control": ""},
        {"login": ""},
        {"database": "a\nurl=b"},
        {"command": "drop"},
    ):
        assert act(**wrong).log.startswith(f"::error::The input `{next(iter(wrong))}`")


def _rds(cluster, token):
    key = {"aws_access_key_id": key_id_of(token), "aws_secret_access_key": aws_secret_of(token)}
    return boto3.client(
        "rds", "us-west-2", endpoint_url=f"http://{cluster.spec().process('api').address}", **key
    )


@pytest.mark.long
def test_the_api_the_console_and_iam_logins_refuse_the_token(reused, monkeypatch):
    token = _token(reused)
    with pytest.raises(ClientError, match="only with the command line"):
        _rds(reused, token).describe_db_clusters()

    endpoint = json.loads(reused.must("clone", "pr-1", "--json"))["endpoint"]
    reused.must(
        "sql",
        "--cluster",
        "pr-1",
        "CREATE ROLE rds_iam; CREATE USER iam IN ROLE rds_iam; CREATE VIEW people AS SELECT 1 AS email; GRANT ALL ON people TO iam",
    )
    with connect(reused.folder.path) as client:
        client.change(ChangeClusterRequest(name="pr-1", tokens=True))
        reused.until(lambda: not any(it.applying for each in client.describe() for it in each.instance))
    of_operator = json.loads(reused.must("tokens", "create", "iam", "--role", "operator", "--json"))["token"]
    for each in (of_operator, token):
        password = _rds(reused, each).generate_db_auth_token(*endpoint.split(":"), "iam")
        assert _admits(reused, f"postgresql://iam:{quote(password, safe='')}@{endpoint}/main") == (
            each == of_operator
        )

    monkeypatch.setenv("SIXFOLD_TOKEN", token)
    spec = reused.spec()
    refused = reused.run("console", "--control", spec.control.address, "--api", spec.process("api").address)
    assert refused.returncode and "only with the command line" in refused.stderr


@pytest.mark.skipif(lacks("actionlint"), reason="actionlint is not installed")
def test_actionlint_accepts_the_workflow_of_the_guide(tmp_path):
    """With a local path, actionlint also checks the action's metadata, inputs and outputs."""
    (workflow,) = re.findall(r"(?s)```yaml\n(.*?)```", (_ROOT / "docs/guides/pull-requests.md").read_text())
    for folder in (".git", ".github/workflows"):
        (tmp_path / folder).mkdir(parents=True)
    shutil.copytree(ACTION, tmp_path / "action")
    (tmp_path / ".github/workflows/pr.yml").write_text(re.sub(r"\S+/deploy/action@\S+", "./action", workflow))
    subprocess.run(["actionlint"], cwd=tmp_path, check=True)

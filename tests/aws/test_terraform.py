"""Terraform and AWS's own provider use the API. Nearly all of the time goes to the provider's waits of 30 s."""

import json
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pymysql
import pytest

from tests.aws.terraform import EXAMPLE, Terraform

FIRST, SECOND = "first pass'word", "second password"


def shop(outputs, endpoint, password):
    where = outputs["shop"]
    return psycopg.connect(
        host=where[endpoint],
        port=where["port"],
        user="keeper",
        password=password,
        dbname="shop",
        autocommit=True,
    )


def blog(outputs, password):
    where = outputs["blog"]
    return pymysql.connect(
        host=where["writer"],
        port=where["port"],
        user="keeper",
        password=password,
        database="blog",
        autocommit=True,
    )


@pytest.mark.timeout(900)
def test_the_examples_are_applied_changed_and_destroyed(cluster, rds, tmp_path):
    with ThreadPoolExecutor() as threads:  # the provider's waits overlap
        production = threads.submit(check_production_example, cluster, tmp_path / "production")
        check_first_example(cluster, rds, tmp_path / "first")
        production.result()


def check_production_example(cluster, tmp_path):
    terraform = Terraform(cluster, tmp_path, (EXAMPLE.parent / "production/main.tf").read_text())
    terraform.apply()
    outputs = terraform.outputs()
    orders, login = outputs["orders"], outputs["login"]
    assert orders["arn"] == "arn:aws:rds:eu-west-1:000000000000:cluster:orders"
    assert orders["key"].startswith("arn:aws:kms:eu-west-1:000000000000:")
    assert sorted(orders["zones"]) == ["eu-west-1a", "eu-west-1b", "eu-west-1c"]
    scaling = json.loads(cluster.must("clusters", "show", "orders", "--json"))["scaling"]
    assert (scaling["min_readers"], scaling["max_readers"], scaling["target"]) == (1, 3, 80)
    account = {"user": login["username"], "password": login["password"], "dbname": "orders"}
    with psycopg.connect(host=orders["proxy"], port=orders["port"], **account) as connection:
        assert connection.execute("SHOW log_min_duration_statement").fetchone() == ("300ms",)
    terraform.run("destroy", "-auto-approve")


def check_first_example(cluster, rds, tmp_path):
    terraform = Terraform(cluster, tmp_path, EXAMPLE.read_text())
    terraform.set(password=FIRST)
    assert "11 added" in terraform.apply()
    outputs = terraform.outputs()
    with shop(outputs, "writer", FIRST) as writer:
        writer.execute("CREATE TABLE orders AS SELECT generate_series(1, 100) AS id")
        assert writer.execute("SHOW work_mem").fetchone() == ("8MB",)
    with blog(outputs, FIRST) as writer, writer.cursor() as cursor:
        cursor.execute("CREATE TABLE posts (id int PRIMARY KEY)")
        cursor.execute("INSERT INTO posts VALUES (1), (2)")

    terraform.set(password=SECOND, work_mem_kb=16384)
    assert "0 added, 3 changed, 0 destroyed" in terraform.apply()
    for endpoint in ("writer", "reader", "reports"):
        with shop(outputs, endpoint, SECOND) as connection:
            found = connection.execute("SELECT count(*), current_setting('work_mem') FROM orders").fetchone()
            assert found == (100, "16MB")
    with shop(outputs, "reader", SECOND) as reader, pytest.raises(psycopg.errors.ReadOnlySqlTransaction):
        reader.execute("DELETE FROM orders")
    with blog(outputs, SECOND) as writer, writer.cursor() as cursor:
        assert cursor.execute("SELECT * FROM posts") == 2
    with pytest.raises(psycopg.OperationalError, match="password"):
        shop(outputs, "writer", FIRST)
    with pytest.raises(pymysql.OperationalError, match="denied"):
        blog(outputs, FIRST)

    assert "11 destroyed" in terraform.run("destroy", "-auto-approve")
    left = {each["DBClusterIdentifier"] for each in rds.describe_db_clusters()["DBClusters"]}
    assert not left & {"shop", "staging", "blog"}
    assert not any(password in log for log in cluster.logs().values() for password in (FIRST, SECOND))

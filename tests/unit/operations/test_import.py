"""The decisions of `sixfold import` that need no server."""

import pytest

from cluster.engine import EngineName
from cluster.errors import CommandFailed
from cluster.imports import ImportSource
from operations.importing.first_copy import version_for
from operations.importing.pipelines import Program, run_pipelines
from operations.mysql.imports.checks import missing_privileges
from runtime.tls.certificates import make_ca
from sixfold.parsing.source_urls import parse_source_url


def test_a_url_names_the_engine_and_the_source(tmp_path):
    (tmp_path / "ca").write_text(pem := make_ca("source", 1e9).certificate)
    assert parse_source_url("postgres://m%40e@[::1]/my%20shop") == (
        EngineName.POSTGRES,
        ImportSource("::1", 5432, "m@e", "my shop"),
    )
    assert parse_source_url(f"mysql://me@old:33/shop?ssl-mode=VERIFY_IDENTITY&ssl-ca={tmp_path}/ca") == (
        EngineName.MYSQL,
        ImportSource("old", 33, "me", "shop", "", "verify-full", pem),
    )


@pytest.mark.parametrize(
    "url",
    [
        "postgresql://me:secret@old/shop",
        "postgresql://me:secret/x@old/shop",
        "postgresql://me:12#secret@old/shop",
        "postgresql://me@old/shop?password=secret",
        "postgresql://me@old/shop?sslpassword=secret",
        "postgresql://me@old/shop?sslmode=verify-full",
        "postgresql://me@old,secret/shop",
        "host=old password=secret",
        "mysql://me@old/",
    ],
)
def test_a_bad_url_is_refused_without_quoting_it(url):
    with pytest.raises(CommandFailed) as raised:
        parse_source_url(url)
    assert "secret" not in str(raised.value)


def test_the_cluster_is_never_older_than_its_source():
    assert [version_for(EngineName.POSTGRES, each, None) for each in ("12", "16", "18")] == ["15", "16", "18"]
    assert version_for(EngineName.MYSQL, "9.1", None) == "9.6"
    assert version_for(EngineName.POSTGRES, "16", "17") == "17"
    for of_source, chosen in (("17", "16"), ("99", None)):
        with pytest.raises(CommandFailed, match="or a later one"):
            version_for(EngineName.POSTGRES, of_source, chosen)


def test_a_version_that_cannot_hold_the_source_is_skipped_or_refused():
    unfit = dict.fromkeys(("15", "16"), "it lacks the locale")
    assert version_for(EngineName.POSTGRES, "12", None, unfit) == "17"
    with pytest.raises(CommandFailed, match="it lacks the locale: choose --engine-version 17 or 18"):
        version_for(EngineName.POSTGRES, "12", "16.4", unfit)


@pytest.mark.parametrize(
    ("dump", "load"), [("echo broken >&2; exit 1", "cat"), ("yes", "echo broken >&2; exit 1")]
)
def test_a_failure_at_either_end_stops_all_pipelines(dump, load):
    def pipeline(*scripts):
        return tuple(Program(["sh", "-c", each], {}) for each in scripts)

    with pytest.raises(CommandFailed, match="broken"):
        run_pipelines([pipeline("exec sleep 1000", "cat"), pipeline(dump, load)], jobs=2)


def test_privileges_count_only_on_the_imported_database():
    grants = [
        "GRANT REPLICATION SLAVE ON *.* TO `me`@`%`",
        r"GRANT ALL PRIVILEGES ON `my\_sh%`.* TO `me`@`%`",
    ]
    assert missing_privileges(grants, "my_shop") == []
    on_one_table = "GRANT SELECT ON `myxshop`.`orders` TO `me`@`%`"
    assert "SELECT" in missing_privileges([*grants, on_one_table], "myxshop")

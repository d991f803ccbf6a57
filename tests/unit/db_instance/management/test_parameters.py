"""The pure parts of a cluster's parameters, and reading log files in portions."""

import pytest

from cluster.engine import EngineName
from cluster.security.secret_settings import without_secrets
from cluster.settings.parameters import new_admin, validate_settings
from db_instance.engines.engine import EngineError
from db_instance.engines.postgres.configuration.access import HbaRules, tightened
from db_instance.management.log_files import list_logs, read_log
from db_instance.management.parameter_applier import split_valid
from volume.errors import InvalidRequest

POSTGRES, MYSQL = EngineName.POSTGRES, EngineName.MYSQL
SALT = bytes(range(15))


@pytest.mark.parametrize(
    ("engine", "name", "value"),
    [
        (POSTGRES, "FSYNC", "off"),
        (POSTGRES, "include", "/etc/passwd"),
        (POSTGRES, "hba_file", "/tmp/rules"),
        (POSTGRES, "work_mem", "1MB'\nfsync='off"),
        (POSTGRES, "work mem", "1MB"),
        (POSTGRES, "sixfold.writer", "db2"),
        (MYSQL, "loose-sync-binlog", "0"),
        (MYSQL, "init_file", "/tmp/x"),
    ],
)
def test_a_setting_is_refused(engine, name, value):
    with pytest.raises(InvalidRequest, match="cannot be changed"):
        validate_settings(engine, {name: value})


@pytest.mark.parametrize(
    ("user", "database", "password"),
    [
        ("Sixfold", "", "long enough"),
        ("a`b", "", "long enough"),
        ("a", "mysql", "long enough"),
        ("a", "", "short"),
    ],
)
def test_an_admin_is_refused(user, database, password):
    with pytest.raises(InvalidRequest):
        new_admin(MYSQL, user, database, password, SALT)


def test_a_new_password_is_not_a_new_account():
    first, second = (new_admin(POSTGRES, "boss", "shop", each, SALT) for each in ("password 1", "password 2"))
    assert first.mark != second.mark and second.was_created(first.mark) and not second.was_created("")
    assert "SCRAM" not in repr(first)


def test_only_the_bad_settings_are_left_out():
    def check(settings):
        if "bad" in settings.values():
            raise EngineError("--set: no good")

    good, refusals = split_valid(check, (("a", "1"), ("b", "bad"), ("c", "3"), ("d", "bad"), ("e", "5")))
    assert good == (("a", "1"), ("c", "3"), ("e", "5"))
    assert refusals == ["b is ignored: no good", "d is ignored: no good"]


def test_an_error_in_status_quotes_no_secret():
    settings = (("pgaudit.log", "hunter2"), ("init_connect", "DO 'it'"), ("work_mem", "lots"))
    message = """invalid value "hunter2"; can't be set to 'DO 'it''; invalid value "lots"."""
    assert (
        without_secrets(message, settings)
        == """invalid value "****"; can't be set to '****'; invalid value "lots"."""
    )


def test_options_tighten_a_users_rules_and_open_no_address():
    kept = "local all all trust\nhost all all 10.0.0.9/32 reject\n# host all all all trust\nhost all joe all md5\n"
    rule = "host shop all 10.0.0.0 255.0.0.0 trust"
    text = tightened(kept + rule, HbaRules(('su"per',), "boss", bind_port=9))
    assert text.removeprefix(kept).replace(" 10.0.0.0 255.0.0.0", "").splitlines() == [
        'host shop "su""per" trust',
        'host shop "boss" scram-sha-256',
        'hostssl shop +rds_iam ldap ldapserver=127.0.0.1 ldapport=9 ldapprefix="cn="',
        "host shop +rds_iam reject",
        "host shop all trust",
    ]


def test_a_log_is_read_in_portions(tmp_path):
    (tmp_path / "log").mkdir()
    (tmp_path / "log/postgresql.log").write_text("one\ntwo\nthree\n")
    assert [each[:2] for each in list_logs(tmp_path)] == [("postgresql.log", 14)]
    assert read_log(tmp_path, "postgresql.log", 0, 2) == ("one\ntwo\n", 8, True)
    assert read_log(tmp_path, "postgresql.log", 8, 0) == ("three\n", 14, False)
    assert read_log(tmp_path, "postgresql.log", None, 1) == ("three\n", 14, False)
    with pytest.raises(InvalidRequest):
        read_log(tmp_path, "../log/postgresql.log", 0, 0)

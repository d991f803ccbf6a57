"""No setting makes MySQL open another listener."""

import pytest

from cluster.engine import EngineName
from cluster.errors import CommandFailed
from cluster.settings.aurora_parameters import translate
from cluster.settings.formulas import InstanceSize
from cluster.settings.mysql_settings import without_ignored
from cluster.settings.parameters import validate_settings
from runtime.data_directory import DataDirectory
from sixfold.local.settings import Settings, check_engines


@pytest.mark.parametrize(
    "setting",
    [
        "mysqlx=ON",
        "MYSQLX=force",
        "skip_mysqlx=0",
        "loose-enable-plugin-mysqlx=1",
        "mysqlx_socket=/tmp/x.sock",
        "loose_admin_address=127.0.0.1",
        "plugin_load_add=auth_socket.so;libmemcached.so",
        "plugin_group_replication_local_address=127.0.0.1:1",
    ],
)
def test_up_refuses_it_and_as_a_parameter_it_has_no_effect(tmp_path, setting):
    name, value = setting.split("=")
    stored = validate_settings(EngineName.MYSQL, {name: value})
    settings, (note,) = translate(EngineName.MYSQL, stored, InstanceSize())
    assert not settings and "has no effect" in note
    with pytest.raises(CommandFailed, match=f"--set {name}: "):
        check_engines(DataDirectory(tmp_path), Settings(engine=EngineName.MYSQL, engine_settings=(setting,)))


def test_similar_settings_reach_the_server():
    settings = {"mysqlx": "off", "plugin_load_add": "auth_socket.so", "log_slow_admin_statements": "ON"}
    assert without_ignored(settings) == settings

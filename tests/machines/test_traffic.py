"""What a writer sends to a machine in another zone is compressed."""

from contextlib import ExitStack, closing

import pytest

from cluster.engine import EngineName
from tests.harness import mysql_dialect
from tests.harness.hosts import needs_root
from tests.harness.waiting import wait_until
from tests.machines.three_machines import ThreeMachines
from volume.limits import MIB

pytestmark = [pytest.mark.long, needs_root]

_ROW_BYTES = 20 * MIB
"""This is more than one packet of MySQL's protocol."""


def test_mysql_readers_get_the_binary_log_compressed_also_after_a_failover():
    def ask(instance, statement):
        with closing(mysql_dialect.connect(*cluster.sql_address(instance), 30, cluster.password)) as it:
            return it.execute(statement).fetchone()

    def rows():
        return {ask(each, "SELECT length(value), md5(value) FROM wide") for each in cluster.instances}

    with ExitStack() as undoing:
        (cluster := ThreeMachines(undoing, EngineName.MYSQL)).start()
        ask(cluster.writer(), "CREATE TABLE wide (id int PRIMARY KEY, value longtext)")
        ask(cluster.writer(), "INSERT INTO wide VALUES (1, '')")
        host = next(each for each in cluster.hosts if each is not cluster.writers_host())
        assert cluster.bring_writer_to(host, 120)
        before = host.sent_bytes()
        ask(cluster.writer(), f"UPDATE wide SET value = repeat('text', {_ROW_BYTES // 4})")
        wait_until(lambda: len(rows()) == 1, "the row on both readers", 120)
        assert rows().pop()[0] == _ROW_BYTES and host.sent_bytes() - before < _ROW_BYTES / 2

"""Which changes of a PostgreSQL server make its spare clones outdated."""

from cluster.engine import EngineName
from sixfold.temporary.commands import Commands
from sixfold.testing import Cluster
from sixfold.testing.source_state import present_state
from tests.harness.plain_servers import plain_server
from tests.harness.waiting import wait_until

_CHANGES = (
    "CREATE TABLE t (id serial); INSERT INTO t DEFAULT VALUES",
    "SELECT setval('t_id_seq', 100)",
    "VACUUM t",
    "BEGIN; DELETE FROM t; PREPARE TRANSACTION 'p'",
    "COMMIT PREPARED 'p'",
    "ALTER SYSTEM RESET ALL",  # a clone may have been made between a setting and its reset
)


def test_an_idle_server_keeps_its_state_and_each_kind_of_change_ends_it(tmp_path) -> None:
    with plain_server(EngineName.POSTGRES, "--max_prepared_transactions=1", "--autovacuum=off") as url:
        cluster, states = Cluster(Commands(tmp_path, -1), "main", url), [None]

        def is_unchanged() -> bool:
            states.append(present_state(cluster, states[-1]))
            assert states[-1] is not None
            return states[-1] is states[-2]

        with cluster.connect() as session:
            for statement in _CHANGES:
                wait_until(is_unchanged)
                session.execute(statement)
                assert not is_unchanged(), statement

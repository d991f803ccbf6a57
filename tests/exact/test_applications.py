"""The schemas of Roundcube, MediaWiki and Icinga, as Debian packages them, go through an import and an undo."""

import subprocess
import time

import pytest

from tests.exact import mysql_judge, mysql_seeds
from tests.exact.mysql_servers import PASSWORD, plain_mysql, run
from tests.exact.postgres_import_seeds import observe_import
from tests.exact.postgres_judge import differences
from tests.exact.postgres_scenarios import deployment
from tests.harness.postgres_sources import postgres_source, psql
from tests.harness.tools import lacks

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(lacks("apt-get"), reason="needs Debian's packages"),
]

_USER_ROWS = """INSERT INTO users (username, mail_host) VALUES ('{0}', 'mail');
INSERT INTO contacts (user_id, name, email) SELECT user_id, 'Zoë', '{0}' FROM users;
INSERT INTO actor (actor_name) VALUES ('{0}'); INSERT INTO icinga_objects (name1) VALUES ('{0}')"""
_MISTAKE = "DELETE FROM users; TRUNCATE actor; UPDATE icinga_objects SET name1 = ''"


def _schemas(folder, dialect):
    """Yield the three scripts. Their names do not collide, so one database holds them all."""
    files = {
        "roundcube-core": f"*/roundcube/install/{dialect}",
        "mediawiki": f"*/mediawiki/maintenance/{'postgres/' * (dialect == 'pgsql')}tables-generated.sql",
        f"icinga2-ido-{dialect}": f"*/schema/{dialect}.sql",
    }
    subprocess.run(["apt-get", "download", "-qq", *files], cwd=folder, check=True)
    for package, pattern in files.items():
        archive = subprocess.check_output(["dpkg-deb", "--fsys-tarfile", *folder.glob(f"{package}_*.deb")])
        yield subprocess.check_output(["tar", "-xO", "--wildcards", pattern], input=archive).decode()


def _undo(cluster, name, since_s):
    cluster.must(
        "undo",
        "--cluster",
        name,
        f"--at=@{since_s:.6f}",
        f"--to=@{time.time():.6f}",
        "--apply",
        "--all-transactions",
    )


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    folder = tmp_path_factory.mktemp("applications")
    (folder / "password").write_text(PASSWORD)
    with deployment(folder) as running:
        yield running


def test_postgres(cluster, tmp_path):
    name = "on-postgres"
    with postgres_source() as old:
        psql(old, ";\n".join([*_schemas(tmp_path, "pgsql"), _USER_ROWS.format("early")]))
        cluster.must("import", name, "--from", old)
        psql(old, _USER_ROWS.format("late"))
        cluster.must("cut-over", name)
        expected = observe_import(old, "shop")
    new = f"postgresql://sixfold@{cluster.spec().endpoint_of(name)}/shop"
    assert differences(expected, observe_import(new, "shop")) == []
    since_s = time.time()
    psql(new, _MISTAKE)
    _undo(cluster, name, since_s)
    assert differences(expected, observe_import(new, "shop")) == []
    cluster.must("clusters", "delete", name)


def test_mysql(cluster, tmp_path):
    name = "on-mysql"
    with plain_mysql() as source:
        source.reset()
        source.run(*_schemas(tmp_path, "mysql"), _USER_ROWS.format("early"))
        arguments = mysql_seeds.import_arguments(cluster, source, name)
        assert "table searchindex: a cluster stores only InnoDB" in cluster.run(*arguments).stderr
        source.run("ALTER TABLE searchindex ENGINE=InnoDB")
        cluster.must(*arguments)
        source.run(_USER_ROWS.format("late"))
        cluster.must("cut-over", name)
        with source.root() as old, mysql_seeds.session_in(cluster, name) as new:
            expected = mysql_judge.describe(old)
            mysql_judge.assert_same(expected, mysql_judge.describe(new), "the import")
            since_s = time.time()
            run(new, _MISTAKE)
            _undo(cluster, name, since_s)
            mysql_judge.assert_same(expected, mysql_judge.describe(new), "undo")

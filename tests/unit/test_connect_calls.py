"""Only runtime/sql/ opens Sixfold's own SQL sessions."""

import re
from pathlib import Path

_ROOT = Path(__file__).parents[2]
_CONNECTS = re.compile(
    r"\b(?:psycopg|pymysql|aiomysql|(?:Async)?Connection|PGconn)\.(?:[cC]onnect|connect_start|create_pool)\b"
    r"|mysql\.(?:\w+\.)?Connection(?:\(|\):)"
    r"|^ *from (?:psycopg|pymysql|aiomysql)\S* import .*\b(?:connect|Connection)\b",
    re.M,
)
_FOR_USERS = {
    "api/console/sql_mysql.py": 1,
    "api/console/sql_postgres.py": 1,
    "api/data/mysql.py": 1,
    "api/data/postgres.py": 1,
    "operations/mysql/connections.py": 1,
    "operations/postgres/connections.py": 1,
    "sixfold/testing/drivers.py": 2,
    "sixfold/local/other_users.py": 1,  # it only tries another user's login
}
"""How often each file uses a driver directly, for sessions that keep the user's settings."""


def test_no_other_file_connects_with_a_driver():
    packages = [*(each.parent for each in _ROOT.glob("*/__init__.py")), _ROOT / "deploy"]
    files = (
        file
        for each in packages
        if each.name not in ("bench", "examples", "tests")
        for file in each.rglob("*.py")
    )
    texts = {str(file.relative_to(_ROOT)): file.read_text() for file in files}
    found = {
        name: count
        for name, text in texts.items()
        if ("psycopg" in text or "mysql" in text) and (count := len(_CONNECTS.findall(text)))
    }
    assert found == {"runtime/sql/mysql.py": 2, "runtime/sql/postgres.py": 2, **_FOR_USERS}

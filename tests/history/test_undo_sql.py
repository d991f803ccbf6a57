"""The SQL of an undo equals the files in `expected/`. `pytest tests/history/test_undo_sql.py -m "" --renew` rewrites them."""

import re
from pathlib import Path

import pytest

_SHOP = """
CREATE TABLE users (id int PRIMARY KEY, name varchar(9), age int NOT NULL DEFAULT 18);
CREATE TABLE orders (id int PRIMARY KEY, buyer int, CONSTRAINT buyer FOREIGN KEY (buyer) REFERENCES users (id) ON DELETE CASCADE);
INSERT INTO users VALUES (1, 'Ann', 30), (2, 'Bob', 40);
INSERT INTO orders VALUES (10, 1)
"""
_MISTAKES = {
    "rows": "DELETE FROM users WHERE id = 1; UPDATE users SET name = 'x'; INSERT INTO users (id) VALUES (3)",
    "column": "ALTER TABLE users DROP age",
}
_CATALOG_QUERY = re.compile(r"(?s)(planned' WHERE \().*?\) <> '[-\d ]+'")
"""It is long, and has the IDs of one server."""


@pytest.mark.parametrize("mistake", _MISTAKES)
def test_the_script_is_the_expected_one(timeline, mistake: str, request: pytest.FixtureRequest) -> None:
    timeline.begin(_SHOP, _MISTAKES[mistake])
    text = _CATALOG_QUERY.sub(r"\1...)", "".join(timeline.script(merge=True).text()))
    file = Path(__file__).parent / "expected" / f"undo_{mistake}.{timeline.name}.sql"
    if request.config.getoption("renew"):
        file.write_text(text)
    assert text == file.read_text()

"""The kinds of state that the loop's sessions hold. Each kind stores a number, and has a query that reads it back."""

from typing import Final, NamedTuple

from cluster.engine import EngineName


class SessionState(NamedTuple):
    """One kind of session state, with the statements that store and read it."""

    name: str
    can_move: bool
    """True: a planned event must cost the session no error. False: it may end, but never continue without its state."""
    store: tuple[str, ...]
    """Statements with {0} for the number."""
    read: str
    first: tuple[str, ...] = ()
    """Statements for a new session."""


_TENANT: Final = "SELECT current_setting('app.tenant', true)"
_TIMEOUT: Final = "SELECT setting FROM pg_settings WHERE name = 'lock_timeout'"
_LOCK: Final = "SELECT max(objid::int) FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()"
_MYSQL_LOCK: Final = (
    "SELECT max(CAST(object_name AS SIGNED)) FROM performance_schema.metadata_locks"
    " WHERE object_type = 'USER LEVEL LOCK' AND IS_USED_LOCK(object_name) = CONNECTION_ID()"
)
_OWN: Final = "SELECT max(n) FROM own"
_MAKE_OWN: Final = "CREATE TEMPORARY TABLE IF NOT EXISTS own (n int)"

NO_STATE: Final = SessionState("no state", True, (), "")

STATES: Final = {
    EngineName.POSTGRES: (
        NO_STATE,
        SessionState("SET", True, ("SET lock_timeout = {0}",), _TIMEOUT),
        SessionState(
            "SET, then one that is rolled back",
            True,
            ("SET app.tenant = '{0}'", "BEGIN", "SET app.tenant = '1'", "ROLLBACK"),
            _TENANT,
        ),
        SessionState(
            "PREPARE",
            True,
            ("DEALLOCATE mine", "PREPARE mine AS SELECT {0}"),
            "EXECUTE mine",
            ("PREPARE mine AS SELECT 0",),
        ),
        SessionState("set_config", True, ("SELECT set_config('app.tenant', '{0}', false)",), _TENANT),
        SessionState("set_config in a function", True, ("SELECT first_step({0})",), _TIMEOUT),
        SessionState("own setting in a function", True, ("SELECT second_step({0})",), "SELECT look()"),
        SessionState("advisory lock", False, ("SELECT pg_advisory_lock({0})",), _LOCK),
        SessionState("advisory lock in a function", False, ("SELECT third_step({0})",), _LOCK),
        SessionState("temporary table", False, (_MAKE_OWN, "INSERT INTO own VALUES ({0})"), _OWN),
        SessionState("temporary table in a function", False, ("SELECT fourth_step({0})",), _OWN),
    ),
    EngineName.MYSQL: (
        NO_STATE,
        SessionState("SET", True, ("SET lock_wait_timeout = {0}",), "SELECT @@lock_wait_timeout"),
        SessionState("user variable", True, ("SET @tenant = {0}",), "SELECT @tenant"),
        SessionState("user variable in a function", True, ("SELECT first_step({0})",), "SELECT @tenant"),
        SessionState("PREPARE", True, ("PREPARE mine FROM 'SELECT {0}'",), "EXECUTE mine"),
        SessionState("GET_LOCK", False, ("SELECT GET_LOCK('{0}', 0)",), _MYSQL_LOCK),
        SessionState("GET_LOCK in a function", False, ("SELECT third_step({0})",), _MYSQL_LOCK),
        SessionState("temporary table", False, (_MAKE_OWN, "INSERT INTO own VALUES ({0})"), _OWN),
        SessionState("temporary table in a function", False, ("SELECT fourth_step({0})",), _OWN),
    ),
}


def _postgres_function(name: str, body: str) -> str:
    return f"CREATE FUNCTION {name}(n int) RETURNS int LANGUAGE plpgsql AS $$BEGIN {body}; RETURN 1; END$$"


def _mysql_function(name: str, body: str) -> str:
    return f"CREATE FUNCTION {name}(n int) RETURNS int DETERMINISTIC BEGIN {body}; RETURN 1; END"


# The functions' names do not tell what they do. `done` has no unique key, so a repeated statement leaves two rows.
SCHEMA: Final = {
    EngineName.POSTGRES: (
        "CREATE TABLE done (n int)",
        _postgres_function("first_step", "PERFORM set_config('lock_timeout', n::text, false)"),
        _postgres_function("second_step", "PERFORM set_config('app.tenant', n::text, false)"),
        f"CREATE FUNCTION look() RETURNS text LANGUAGE sql AS $${_TENANT}$$",
        _postgres_function("third_step", "PERFORM pg_advisory_lock(n)"),
        _postgres_function("fourth_step", f"{_MAKE_OWN}; INSERT INTO own VALUES (n)"),
    ),
    EngineName.MYSQL: (
        "CREATE TABLE done (id serial PRIMARY KEY, n int)",
        _mysql_function("first_step", "SET @tenant = n"),
        _mysql_function("third_step", "DO GET_LOCK(n, 0)"),
        _mysql_function("fourth_step", f"{_MAKE_OWN}; INSERT INTO own SELECT n"),
    ),
}

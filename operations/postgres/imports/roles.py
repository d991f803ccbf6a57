"""Copies the roles of a PostgreSQL server, their memberships, and the privileges that pg_restore does not carry."""

from contextlib import suppress
from typing import Final

import psycopg
from psycopg.sql import SQL, Identifier

from operations.postgres.extensions import Session

_BOOTSTRAP: Final = 10
"""The OID of the role that initdb creates. It is the grantor of what any superuser grants on the server."""

_ROLES: Final = """
SELECT rolname, format('ALTER ROLE %I %sSUPERUSER %sINHERIT %sCREATEROLE %sCREATEDB %sLOGIN %sREPLICATION %sBYPASSRLS',
                       rolname, no[rolsuper::int + 1], no[rolinherit::int + 1], no[rolcreaterole::int + 1],
                       no[rolcreatedb::int + 1], no[rolcanlogin::int + 1], no[rolreplication::int + 1],
                       no[rolbypassrls::int + 1])
       || ' CONNECTION LIMIT ' || rolconnlimit || coalesce(' VALID UNTIL ' || quote_literal(rolvaliduntil), '')
       || format('; COMMENT ON ROLE %I IS %L', rolname, shobj_description(oid, 'pg_authid'))
  FROM pg_roles, CAST(ARRAY['NO', ''] AS text[]) AS no WHERE NOT starts_with(rolname, 'pg_') ORDER BY 1
"""

_MEMBERSHIPS: Final = f"""
SELECT format('GRANT %s TO %s', roleid::regrole, member::regrole), to_jsonb(it),
       CASE WHEN grantor <> {_BOOTSTRAP} THEN ' GRANTED BY ' || grantor::regrole ELSE '' END
  FROM pg_auth_members AS it WHERE NOT (roleid < 16384 AND member < 16384 AND member <> {_BOOTSTRAP})
"""

_GRANTS: Final = """
SELECT format('REVOKE ALL ON %s FROM PUBLIC, %s; ', object, {owner}) || coalesce((
         SELECT string_agg(format('SET LOCAL ROLE %s; GRANT %s ON %s TO %s%s; ',
                             CASE grantor WHEN owner THEN 'NONE' ELSE grantor::regrole::text END, privilege_type, object,
                             CASE grantee WHEN 0 THEN 'PUBLIC' WHEN owner THEN {owner} ELSE grantee::regrole::text END,
                             CASE WHEN is_grantable THEN ' WITH GRANT OPTION' END), '' ORDER BY ordinality)
           FROM aclexplode(nullif(acl, '{{}}')) WITH ORDINALITY), '') || 'SET LOCAL ROLE NONE'
  FROM ({objects}) AS objects(object, owner, acl) WHERE acl IS NOT NULL
"""


def grant(source: Session, target: Session, objects: str, owner: str = "owner::regrole::text") -> None:
    """Copy the privileges on new objects. `objects` queries each one's name for GRANT, its owner and its ACL."""
    for (statements,) in source.execute(_GRANTS.format(objects=objects, owner=owner)).fetchall():
        target.execute(statements)


def copy_roles(source: Session, target: Session) -> None:
    """Replace the target's roles with the source's. Its own superuser and the passwords that were set in it stay."""
    with target.transaction():
        passwords = dict(target.execute("SELECT rolname, rolpassword FROM pg_authid").fetchall())
        _drop_roles(target)
        present = {name for (name,) in target.execute("SELECT rolname FROM pg_roles")}
        for name, statements in source.execute(_ROLES).fetchall():
            if name not in present:
                target.execute(
                    SQL("CREATE ROLE {} PASSWORD {}").format(Identifier(name), passwords.get(name))
                )
            if name != target.info.user:
                target.execute(statements)
        _copy_memberships(source, target)
        if source.info.server_version >= 15_00_00:
            parameters = f"SELECT 'PARAMETER ' || quote_ident(parname), {_BOOTSTRAP}::oid, paracl FROM pg_parameter_acl"
            with suppress(psycopg.ProgrammingError), target.transaction():  # a parameter of another version
                grant(source, target, parameters, owner="'CURRENT_USER'")


def _drop_roles(target: Session) -> None:
    """Drop the roles of an earlier copy, except those that own something in another database."""
    query = "SELECT oid::regrole::text FROM pg_roles WHERE oid >= 16384 AND rolname <> current_user"
    if names := ", ".join(name for (name,) in target.execute(query)):
        with suppress(psycopg.errors.DependentObjectsStillExist), target.transaction():
            target.execute(f"DROP OWNED BY {names}; DROP ROLE {names}")


def _copy_memberships(source: Session, target: Session) -> None:
    waiting = []
    for statement, row, grantor in source.execute(_MEMBERSHIPS).fetchall():
        if "set_option" in row:  # since version 16
            options = ", ".join(f"{name} {row[f'{name}_option']}" for name in ("admin", "inherit", "set"))
            waiting.append(f"{statement} WITH {options}{grantor}")
        else:
            waiting.append(statement + " WITH ADMIN OPTION" * row["admin_option"])
    # A grantor first needs its own membership. What remains names a predefined role of another version, and the
    # comparison reports it.
    while len(failed := [each for each in waiting if not _succeeds(target, each)]) < len(waiting):
        waiting = failed


def _succeeds(target: Session, statement: str) -> bool:
    with suppress(psycopg.ProgrammingError), target.transaction():
        target.execute(statement)
        return True
    return False

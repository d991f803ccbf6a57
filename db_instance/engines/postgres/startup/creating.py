"""Creates a new database on an empty volume."""

import os
import shlex

from psycopg.sql import quote

from cluster.engine import EngineName, Login
from cluster.security.passwords import SALT_BYTES, verifier_of
from db_instance.engines.data_directory import move_to_volume
from db_instance.engines.engine import EngineEnvironment, EngineError
from db_instance.engines.paths import LOCAL
from db_instance.engines.postgres import fault_queries
from db_instance.engines.postgres.binaries import Binaries
from db_instance.engines.postgres.clients.topology import EDITION, INSTALL, INSTALLED
from db_instance.engines.postgres.configuration import aurora
from db_instance.engines.postgres.sandbox import PostgresSandbox


async def create_database(
    env: EngineEnvironment, sandbox: PostgresSandbox, *, aurora_defaults: bool = False
) -> None:
    """Run `initdb`, and move the result to the volume. After an interruption, call this again."""
    # `initdb` runs on local disk, because it writes most of its files several times.
    made, login = f"{LOCAL}/new", Login()
    of_aurora = (aurora.ROLES, aurora.OBJECTS, fault_queries.FUNCTIONS) if aurora_defaults else ()
    install = "\n".join((INSTALL, *of_aurora))
    # The volume need not store the WAL of these steps. After a switch to a new WAL file, PostgreSQL deletes the old
    # one.
    statements = f"{install}\nCREATE DATABASE {login.database}\nSELECT pg_switch_wal()\n"
    if env.password:  # PostgreSQL would take a hash-like password for a hash
        verifier = verifier_of(EngineName.POSTGRES, env.password, os.urandom(SALT_BYTES))
        statements += f"ALTER ROLE {login.user} PASSWORD {quote(verifier)}\n"
    script = sandbox.folder.write("new.sql", statements.encode())
    sandbox.folder.write("template.sql", f"{install}\n".encode())
    single = f"postgres --single -F -D {made} -c wal_recycle=off -c exit_on_error=on"
    initdb = ["initdb", f"--pgdata={made}", f"--username={login.user}", "--encoding=UTF8", "--auth=trust"]
    # Clients wait while a promotion copies the last WAL file, so WAL files are small.
    initdb += ["--data-checksums", "--no-sync", "--no-instructions", "--wal-segsize=4"]
    initdb += _locale_options(sandbox.binaries, env.locale)
    try:
        await sandbox.run(
            f"rm -rf {made} && {shlex.join(initdb)} && "
            f"{single} template0 <{LOCAL}/template.sql >/dev/null && "
            f"{single} template1 <{LOCAL}/template.sql >/dev/null && "
            f"{single} postgres <{LOCAL}/new.sql >/dev/null && echo {EDITION} >{made}/{INSTALLED}"
        )
    finally:
        script.unlink()
    await move_to_volume(env, sandbox.folder.path / "new")


def _locale_options(binaries: Binaries, locale: str) -> list[str]:
    """Return the locale options of `initdb`.

    The collation must not depend on the machine's C library, or a failover to another machine would corrupt
    indexes.
    """
    # LC_CTYPE says which characters are letters. Full text search uses it.
    words = ["--locale=C", "--lc-ctype=C.UTF-8"]
    if locale not in ("", "C") and not binaries.icu:
        raise EngineError(
            f"PostgreSQL {binaries.release} was built without ICU, so it has no locale {locale}: choose version 17 or"
            " later, or your own binaries"
        )
    if locale != "C" and (locale or binaries.icu):
        return [*words, "--locale-provider=icu", f"--icu-locale={locale or 'und'}"]
    return (
        [*words, "--locale-provider=builtin", "--builtin-locale=C.UTF-8"] if binaries.major >= 17 else words
    )

"""Applies the cluster's parameters to one run of MySQL."""

import re
from collections.abc import Mapping
from contextlib import closing
from typing import Final

from cluster.engines.mysql_names import quote_name
from cluster.settings.mysql_settings import why_ignored
from cluster.settings.parameters import Admin
from db_instance.engines.engine import AppliedParameters, DesiredParameters, NotYet
from db_instance.engines.local_directory import LocalDirectory
from db_instance.engines.mysql.configuration import aurora, clone_login
from db_instance.engines.mysql.configuration.accounts import (
    ADMIN_MARK,
    HAS_NATIVE_PASSWORDS,
    Series,
    admin_statements,
    privileges_of,
)
from db_instance.engines.mysql.configuration.settings import ROLLBACK_SEGMENTS, rollback_segments
from db_instance.engines.mysql.process import Mysqld
from db_instance.engines.mysql.sessions import SqlError, SqlSession, root_session

_ONLY_AT_START: Final = (1193, 1238)
"""MySQL's errors for an option that is not a variable, and for a read-only variable."""
_READ_ONLY: Final = 1290
_NO_ANSWER: Final = (0, 1040, 1053, 2003, 2006, 2013)


class MysqlParameters:
    """Applies the cluster's parameters with SET GLOBAL. `chosen` are the settings of --set."""

    def __init__(
        self, server: Mysqld, folder: LocalDirectory, chosen: Mapping[str, str], series: Series
    ) -> None:
        self.in_effect: dict[str, str] = {}
        """The settings of the cluster's parameters that the server currently has."""
        self._server = server
        self._folder = folder
        self._series = series
        self._chosen = frozenset(chosen)
        self._without_effect = tuple(
            f"--set {name} has no effect: {reason}"
            for name, value in chosen.items()
            if (reason := why_ignored(name, value))
        )

    def prepare(self, desired: DesiredParameters) -> None:
        self.in_effect = {
            name: value for name, value in desired.parameters.settings if name not in self._chosen
        }

    async def apply(
        self, desired: DesiredParameters, defaults: Mapping[str, str], *, aurora_defaults: bool
    ) -> AppliedParameters:
        """Apply the changes. `defaults` has the values for settings that the parameters no longer name."""
        parameters, wanted = desired.parameters, dict(desired.parameters.settings)
        problems = [f"--set overrides {name}" for name in wanted if name in self._chosen]
        waiting, refusal = [], None
        with closing(root_session(self._folder)) as session:
            for name in sorted({*wanted, *self.in_effect} - {*self._chosen, *self._server.of_role}):
                try:
                    await self._change(session, name, wanted.get(name), defaults.get(name))
                except SqlError as error:
                    if error.number in _ONLY_AT_START:
                        waiting.append(name)
                    elif error.number not in _NO_ANSWER:
                        problems.append(f"{name} is ignored: {error}")
                    else:
                        raise
            if parameters.admin and desired.awaits_accounts:
                await _ensure_admin(
                    session, parameters.admin, self._series, desired, aurora_defaults=aurora_defaults
                )
            if login := desired.clone_login:
                refusal = await clone_login.apply_login(session, login, is_writer=desired.makes_accounts)
        return AppliedParameters(
            parameters.version, tuple(waiting), "; ".join(problems), self._without_effect, refusal
        )

    async def _change(self, session: SqlSession, name: str, value: str | None, default: str | None) -> None:
        if value == self.in_effect.get(name):
            return
        variable, default = ("time_zone", "SYSTEM") if name == "default_time_zone" else (name, default)
        text = default if value is None else value
        if text is None:
            await session.query(f"SET GLOBAL {quote_name(variable)} = DEFAULT")
        else:
            await session.query(f"SET GLOBAL {quote_name(variable)} = %s", _typed(text))
        if self._changes_default_segments(name, value):
            segments = rollback_segments(str(await session.value("@@max_connections")))
            await session.query(f"SET GLOBAL {ROLLBACK_SEGMENTS} = {segments}")
        if value is None:
            del self.in_effect[name]
        else:
            self.in_effect[name] = value

    def _changes_default_segments(self, name: str, value: str | None) -> bool:
        if name == ROLLBACK_SEGMENTS:
            return value is None
        return name == "max_connections" and ROLLBACK_SEGMENTS not in {*self._chosen, *self.in_effect}


def _typed(text: str) -> int | float | str:
    """Convert a setting's value for SET GLOBAL, which accepts neither quoted numbers nor units."""
    if size := re.fullmatch(r"(-?[0-9]+)([KMGT]?)", text.upper()):
        return int(size[1]) << 10 * " KMGT".index(size[2] or " ")
    return float(text) if re.fullmatch(r"[0-9]*\.[0-9]+", text) else text


async def _ensure_admin(
    session: SqlSession, admin: Admin, series: Series, desired: DesiredParameters, *, aurora_defaults: bool
) -> None:
    mark = await session.value(ADMIN_MARK) or ""
    if not desired.makes_accounts:
        if not admin.is_applied(mark):
            raise NotYet("the writer's accounts have not arrived yet")
        return
    has_native = aurora_defaults and await session.value(HAS_NATIVE_PASSWORDS)
    native_verifier = desired.native_verifier if has_native else ""
    # A copy knows only the other verifier, and its admin keeps the method until it gets a new password.
    if admin.is_applied(mark) if has_native or admin.keeps_password else mark == admin.mark:
        return
    exists = await session.query("SELECT 1 FROM mysql.user WHERE user = %s AND host = '%%'", admin.user)
    is_new = not (exists and admin.was_created(mark))
    privileges = privileges_of(series, aurora_defaults=aurora_defaults)
    *statements, marking = admin_statements(admin, native_verifier, privileges, is_new=is_new)
    if is_new and aurora_defaults and admin.database:
        statements.append(aurora.version_function(admin.database))
    try:
        for statement in (*statements, marking):
            await session.query(statement)
    except SqlError as error:
        if error.number == _READ_ONLY:
            raise NotYet("this writer has not joined the others yet") from error
        raise

"""PostgreSQL's settings on a Sixfold volume. Pure.

Their sources, from the lowest precedence to the highest:

1. DEFAULTS, in this instance's postgresql.conf, and then FULL_PAGES_FILE.
2. The cluster's parameters, in PARAMETERS_FILE.
3. ALTER SYSTEM, which is stored on the volume.
4. --set, among the server's arguments (private_arguments.py). It refuses the settings of FIXED.
5. WRITER or READER, on the server's command line.

So --set can correct a wrong ALTER SYSTEM, even if PostgreSQL does not start with it.
"""

import re
from collections.abc import Mapping
from typing import Final

from cluster.settings.parameters import ClusterParameters
from cluster.settings.postgres_sessions import RESULTS, startup_settings
from cluster.settings.postgres_settings import FIXED, REQUIRE_PASSWORDS

WRITER: Final[Mapping[str, str]] = {
    **FIXED,
    # Without this, recovery PANICs when it finds such a tablespace.
    "allow_in_place_tablespaces": "on",
    "recovery_min_apply_delay": "0",
    # The instance connects through the socket, whose directory only the instance may enter.
    "unix_socket_group": "",
    "unix_socket_permissions": "0777",
}

_STANDBY: Final[Mapping[str, str]] = {
    **{
        name: value
        for name, value in WRITER.items()
        if name not in ("primary_conninfo", "recovery_min_apply_delay")
    },
    # After half of this time, the reader asks an idle writer for a keepalive.
    "wal_receiver_timeout": "4s",
    "hot_standby": "on",
}

READER: Final[Mapping[str, str]] = {
    **_STANDBY,
    # A reader's local overlay is discarded when it exits, so its changes need not reach a disk.
    "fsync": "off",
    # A recycled file would stay in the overlay, and the kernel would read each page before WAL overwrites a part of it.
    "wal_recycle": "off",
    "wal_retrieve_retry_interval": "100ms",
}
"""The fixed settings of a reader. `primary_conninfo` is in postgresql.auto.conf, because it changes while the reader runs."""

SECONDARY: Final[Mapping[str, str]] = {**_STANDBY, "fsync": "on", "wal_retrieve_retry_interval": "500ms"}
"""The fixed settings of the writer in a secondary region."""

WITHOUT_SCHEDULERS: Final[Mapping[str, str]] = {
    "pg_partman_bgw.dbname": "",
    "squeeze.worker_autostart": "",
    "timescaledb.max_background_workers": "0",
}
"""The fixed settings of an isolated cluster, which stop the background workers that change tables on a schedule.
A copy disables the jobs of pg_cron one by one (files/copies.py)."""

STAGING: Final[Mapping[str, str]] = {
    "archive_mode": "off",
    "autovacuum": "off",
    "track_counts": "on",
    "wal_keep_size": "0",
    "wal_recycle": "off",
}
"""The fixed settings of a staging clone. With them, the old values can be removed after its script
(operations/postgres/old_values.py)."""

FULL_PAGES_FILE: Final = "full-pages.conf"
"""The file in VOLUME that turns the default of `full_page_writes` on (replication/full_page_writes.py)."""

HOLD_FILE: Final = "hold.conf"
"""The file in LOCAL with the setting that makes commits wait for another region."""

PARAMETERS_FILE: Final = "options.conf"
"""The file in LOCAL with the cluster's parameters."""

READER_SLOT: Final = "sixfold_readers"
"""The replication slot that keeps WAL for readers."""

DEFAULTS: Final[Mapping[str, str]] = {
    # A block reaches the volume atomically, so WAL needs no full-page images.
    "full_page_writes": "off",
    "max_connections": "500",
    # Enough for 15 readers and some backups.
    "max_wal_senders": "20",
    # Users keep PostgreSQL's ten, beside those for readers and regions.
    "max_replication_slots": "20",
    # New WAL files are sparse, so that zeros are not sent to six disks.
    "wal_init_zero": "off",
    "wal_recycle": "on",
    # The default is the size of one WAL file. Ours are small, so a COPY would often wait for a sync.
    "wal_buffers": "16MB",
    # Group commit. A sync of the WAL wakes five processes, which costs as much CPU as a short transaction. With fewer
    # open transactions than `commit_siblings`, no commit waits.
    "commit_delay": "800",
    "commit_siblings": "8",
    # Crash recovery replays the WAL since the last checkpoint.
    "max_wal_size": "256MB",
    "min_wal_size": "128MB",
    "checkpoint_timeout": "1min",
    # A bitmap scan asks storage for many pages at once.
    "effective_io_concurrency": "64",
    # Recovery reads pages over the network, so it asks for many at once.
    "maintenance_io_concurrency": "256",
    "wal_decode_buffer_size": "8MB",
    # As on Aurora. Otherwise a job connects to the address that it was scheduled at, where another cluster may listen.
    "cron.use_background_workers": "on",
    "log_line_prefix": "%m [%p] %q%u@%d ",
}


def is_on(chosen: ClusterParameters, name: str) -> bool:
    return dict(chosen.settings).get(name, "").lower() in ("1", "on", "true", "yes")


def requires_passwords(parameters: ClusterParameters, chosen: Mapping[str, str]) -> bool:
    """`chosen` are the settings of --set. A misspelt value counts as on.

    As in Aurora, it is on by default in a cluster with a master user, which only the RDS API creates.
    """
    values = {name.lower(): value for name, value in (*parameters.settings, *chosen.items())}
    return values.get(REQUIRE_PASSWORDS, "on" if parameters.admin else "off").lower() not in (
        "0",
        "off",
        "false",
        "no",
    )


def of_parameters(chosen: ClusterParameters) -> dict[str, str]:
    """Return the settings of the cluster's parameters, and the PostgreSQL equivalents of Aurora's own ones."""
    logical = {"wal_level": "logical"} if is_on(chosen, "rds.logical_replication") else {}
    return {**logical, **dict(chosen.settings)}


def effective(name: str, parameters: Mapping[str, str], altered: str, chosen: Mapping[str, str]) -> str:
    """Return the user's value of a setting; empty if there is none. `altered` is the file that ALTER SYSTEM writes."""
    values = [value for key, value in parameters.items() if key.lower() == name]
    values += re.findall(rf"^{name} = '(.*)'$", altered, re.MULTILINE | re.IGNORECASE)
    values += [value for key, value in chosen.items() if key.lower().replace("-", "_") == name]
    return values[-1] if values else ""


def implied(chosen: Mapping[str, str], altered: str) -> dict[str, str]:
    """Return the settings that PostgreSQL requires together with the user's. `altered` is the file that ALTER
    SYSTEM writes."""
    return (
        {"max_wal_senders": "0"} if effective("wal_level", {}, altered, chosen).lower() == "minimal" else {}
    )


def alters_ssl(altered: str) -> bool:
    """Return True if ALTER SYSTEM has set `ssl`. The server may then fail to start without a certificate."""
    return re.search(r"^ssl = ", altered, re.MULTILINE) is not None


def own_session(major: int) -> dict[str, str]:
    """Return the settings of the instance's sessions. They override those of the server, a database or a role."""
    return {
        **startup_settings(major),
        **RESULTS,
        "client_encoding": "UTF8",
        "pg_stat_statements.track": "none",
        "row_security": "on",  # an upgrade tries views as their owners
        "synchronous_commit": "local",
    }


def configuration(settings: Mapping[str, str]) -> str:
    """Format settings as the text of a postgresql.conf."""
    return "".join(f"{name} = '{_quoted(value)}'\n" for name, value in settings.items())


def _quoted(value: str) -> str:
    return value.replace("\\", "\\\\").replace("'", "''")


def options(settings: Mapping[str, str]) -> list[str]:
    """Format settings as arguments for the server's command line."""
    return [f"-c{name}={value}" for name, value in settings.items()]

"""The settings of `sixfold up`: checks them, and writes them to cluster.json."""

import json
import shutil
import subprocess
import sys
from collections.abc import Collection, Iterable
from dataclasses import dataclass, replace

from clients.deployment.engines import bindir_of, fetch
from clients.deployment.sql_target import is_taken
from clients.reporting import command
from cluster.deployment_spec import AURORA_DEFAULTS, ENGINE_VERSION, DeploymentSpec
from cluster.engine import EngineName
from cluster.engines.software import DEFAULT_SERIES, DEFAULT_SOFTWARE, Software, parse_version, series_of
from cluster.errors import CommandFailed
from cluster.processes import DesiredState
from cluster.routing.ports import BASE_PORTS
from cluster.settings.mysql_settings import normal, why_ignored
from cluster.settings.postgres_settings import REQUIRE_PASSWORDS
from runtime.aws.signature import AccessKey
from runtime.data_directory import DataDirectory
from runtime.installation import module_name
from runtime.network.addresses import host_and_port
from runtime.programs import package_of
from sixfold.engines import CLIENTS
from sixfold.local.dns import with_dns
from sixfold.local.layout import cluster_spec, listeners, moved, with_api, with_readers
from sixfold.local.stop import running
from sixfold.multi_writer import check_writers, writers_of
from volume.ids import MAIN_VOLUME
from volume.limits import LOCAL_CACHE_AUTO, SEGMENT_SIZE_BYTES
from volume.quorum import COPIES, one_copy_refusal


@dataclass(frozen=True, slots=True)
class Settings:
    """The options of `sixfold up`. None keeps the saved value, or takes the default in a new deployment."""

    segment_size: int | None = None
    base_port: int | None = None
    postgres: str | None = None
    """The directory of PostgreSQL's binaries."""
    engine_settings: tuple[str, ...] = ()
    """Each is NAME=VALUE. The cluster keeps a setting until NAME= removes it."""
    readers: int = 0
    """The minimum number of readers."""
    locale: str | None = None
    local_cache_mib: int | None = None
    cache_dir: str | None = None
    """An empty one returns the caches to the data directory."""
    read_zones: str | None = None
    """Empty for auto."""
    engine: EngineName | None = None
    engine_version: str | None = None
    """The version of a new `main`."""
    aurora_defaults: bool = False
    """Whether a new `main` gets Aurora's defaults."""
    mysql: str | None = None
    """The directory of MySQL's binaries."""
    writers: int | None = None
    api: str | None = None
    """The API server's address."""
    dns: str | None = None
    """The DNS server's address. An empty one removes the server."""
    aws_fallback: str | None = None
    """The URL to which the API server forwards other AWS services. An empty one removes it."""
    access_key: AccessKey | None = None
    allows_weak_key: bool = False
    allows_http: bool | None = None
    listen: str | None = None
    """This machine's address, in a deployment of several machines."""
    az: str | None = None
    copies: int | None = None

    def bindir(self, engine: EngineName) -> str | None:
        return self.mysql if engine is EngineName.MYSQL else self.postgres


def engine_for(folder: DataDirectory, settings: Settings) -> EngineName:
    """Return the engine of `main`. Raises CommandFailed if the settings request another one."""
    if not folder.exists():
        only_mysql = (settings.mysql or (settings.writers or 1) > 1) and not settings.postgres
        return settings.engine or (EngineName.MYSQL if only_mysql else EngineName.POSTGRES)
    engine = folder.load().engine
    if settings.engine not in (None, engine):
        raise CommandFailed(
            f"{folder.path} contains a {engine.label} cluster, whose engine cannot be changed. Choose"
            f" another directory with --dir, or add a second cluster: `{command('clusters create', 'NAME', '--engine', str(settings.engine), dir=folder.path)}`"
        )
    return engine


def software_of_main(folder: DataDirectory, settings: Settings) -> Software:
    """Return the binaries of `main`, as far as this machine knows them.

    Raises CommandFailed or InvalidRequest if the settings request another version.
    """
    engine, given = engine_for(folder, settings), settings.engine_version
    version = "" if given is None else parse_version(engine, given)
    if version and settings.bindir(engine):
        raise CommandFailed(f"--{engine} already determines the version: omit --engine-version")
    if not folder.exists():
        return Software(version)
    spec = folder.load()
    known = filter(None, (folder.last_software(each.id) for each in spec.instances_of(MAIN_VOLUME)))
    found = next(known, Software(spec.first_version))
    series = series_of(engine, found.version or DEFAULT_SERIES[engine])
    # A repeated `up` keeps working after an upgrade.
    if version not in ("", spec.first_version) and series_of(engine, version) != series:
        raise CommandFailed(
            f"{folder.path} contains a cluster of {engine.label} {series}, and --engine-version applies only to a"
            f" new one: `{command('clusters create', 'NAME', '--engine-version', version, dir=folder.path)}`"
        )
    return found


def check_aurora_defaults(folder: DataDirectory, settings: Settings) -> None:
    """Raise CommandFailed if the settings ask for Aurora's defaults, but the deployment was created without them."""
    options = (it.options for it in saved_or_new_spec(folder, settings).of_role("control"))
    if settings.aurora_defaults and not any(AURORA_DEFAULTS in each for each in options):
        raise CommandFailed(
            f"--aurora-defaults applies only to a new cluster, and {folder.path} already contains one. Choose another"
            f" directory with --dir, or add a cluster: `{command('clusters create', 'NAME', '--aurora-defaults', dir=folder.path)}`"
        )


def check_copies(folder: DataDirectory, settings: Settings) -> None:
    """Raise CommandFailed if the settings ask for another number of copies, or for one copy on several machines."""
    spec = saved_or_new_spec(folder, settings)
    if settings.copies not in (None, spec.copies):
        raise CommandFailed(
            f"--copies applies only to a new deployment, and this one keeps {spec.copies}. Start it without that"
            f" option, and run `{command('nodes set', '--copies', str(settings.copies), dir=folder.path)}`"
        )
    if spec.copies == 1 and settings.listen is not None:
        raise CommandFailed(
            one_copy_refusal("listen for other machines")
            if folder.exists()
            else "several machines need three or six copies: omit either --copies or --listen"
        )


def requiring_passwords(folder: DataDirectory, settings: Settings) -> Settings:
    """Add the setting that --require-passwords stands for. Raises CommandFailed."""
    if engine_for(folder, settings) is EngineName.MYSQL:
        raise CommandFailed(
            "MySQL always checks passwords: omit --require-passwords. For a PostgreSQL cluster in this deployment,"
            f" set the parameter {REQUIRE_PASSWORDS}=on"
        )
    setting = f"{REQUIRE_PASSWORDS}=on"
    if folder.exists() and setting in folder.load().settings:
        return settings  # so a repeated `up` changes nothing
    return replace(settings, engine_settings=(*settings.engine_settings, setting))


def check_engines(folder: DataDirectory, settings: Settings) -> None:
    """Raise CommandFailed if an engine would not start with these settings, so that only valid ones are
    saved.

    This first downloads the engine of `main`. The instances of other clusters download their own.
    """
    first = engine_for(folder, settings)
    check_writers(saved_or_new_spec(folder, settings), settings.writers, settings.readers)
    if settings.locale is not None and first is EngineName.MYSQL:
        raise CommandFailed(CLIENTS[first].OTHER_LOCALE)
    if first is EngineName.MYSQL:
        _refuse_ignored(settings.engine_settings, folder.load().settings if folder.exists() else ())
    software = software_of_main(folder, settings)
    for engine in EngineName:
        named = settings.bindir(engine)
        bindir = bindir_of(folder, engine) if named is None else named
        if engine is first and not bindir:
            fetch(engine, software)
            if software != DEFAULT_SOFTWARE:
                bindir = str(package_of(engine, software.version, software.extensions).installed / "bin")
        # Other binaries may not know a setting that was saved earlier.
        saved = folder.load().settings if folder.exists() and named is not None else ()
        values = _merged(engine, saved, settings.engine_settings) if engine is first else ()
        if named or values:
            _check_programs(engine, bindir, values)


def _refuse_ignored(given: Iterable[str], saved: Collection[str]) -> None:
    """Raise CommandFailed for a new setting that MySQL would never get. A repeated `up` keeps working."""
    for name, _, value in (each.partition("=") for each in given if each not in saved):
        if value and (reason := why_ignored(normal(name), value)):
            raise CommandFailed(f"--set {name}: {reason}")


def _check_programs(engine: EngineName, bindir: str, values: Iterable[str]) -> str:
    """Check the binaries and the settings. Returns the version if the engine is MySQL."""
    words = [sys.executable, "-P", "-m", module_name(f"db_instance.engines.{engine}.binaries"), bindir]
    check = subprocess.run(words, input=json.dumps(list(values)), capture_output=True, text=True)
    if check.returncode != 0:
        raise CommandFailed(check.stderr.strip())
    return check.stdout.strip()


def newer_mysql(folder: DataDirectory, settings: Settings) -> str:
    """The version that --mysql names, if it is of a later release series than the saved binaries; else empty."""
    if settings.mysql is None or not folder.exists() or settings.mysql == folder.load().mysql:
        return ""
    try:
        old, new = (_check_programs(EngineName.MYSQL, it, ()) for it in (folder.load().mysql, settings.mysql))
    except CommandFailed:
        return ""  # the saved binaries are gone, or were never downloaded
    old_series, new_series = ([int(part) for part in it.split(".")[:2]] for it in (old, new))
    return new if new_series > old_series else ""


def new_spec(engine: EngineName, settings: Settings) -> DeploymentSpec:
    base_port = settings.base_port or BASE_PORTS[engine]
    spec = cluster_spec(
        base_port, settings.segment_size or SEGMENT_SIZE_BYTES, engine, settings.copies or COPIES
    )
    options = [AURORA_DEFAULTS] if settings.aurora_defaults else []
    if settings.engine_version is not None:
        options.append(f"{ENGINE_VERSION}={parse_version(engine, settings.engine_version)}")
    return spec.with_changed(replace(spec.control, options=tuple(options)))


def saved_or_new_spec(folder: DataDirectory, settings: Settings) -> DeploymentSpec:
    return folder.load() if folder.exists() else new_spec(engine_for(folder, settings), settings)


def prepare(folder: DataDirectory, settings: Settings) -> DeploymentSpec:
    """Create or update cluster.json, and reset the desired state of killed and frozen processes
    to running.
    """
    if not folder.exists():
        folder.make()
        spec = new_spec(engine_for(folder, settings), settings)
        folder.save(replace(spec, locale=settings.locale or ""))
    found = folder.load()
    if settings.locale not in (None, found.locale):
        raise CommandFailed(CLIENTS[found.engine].OTHER_LOCALE)
    if settings.segment_size not in (None, found.segment_size):
        raise CommandFailed(
            f"the segment size of a volume cannot be changed: it is {found.segment_size} bytes"
        )
    if settings.base_port not in (None, found.base_port) and (alive := running(folder, found)):
        raise CommandFailed(
            f"cannot change the ports while {', '.join(alive)} {'is' if len(alive) == 1 else 'are'}"
            f" running with base port {found.base_port}: run `sixfold down` first"
        )
    if settings.cache_dir not in (None, found.cache_dir):
        for each in found.instances:  # nothing else would free the space of the previous caches
            shutil.rmtree(
                folder.cache_dir(found, each.id) or folder.data_dir(each.id) / "cache", ignore_errors=True
            )
    return folder.change(lambda before: _with_settings(before, settings))


def changes(spec: DeploymentSpec, settings: Settings) -> bool:
    return _with_settings(spec, settings) != _with_settings(spec, Settings())


def _with_settings(before: DeploymentSpec, settings: Settings) -> DeploymentSpec:
    """Return the spec with the new settings, and all processes set to run, except those of
    stopped clusters.
    """
    writers = settings.writers or writers_of(before)
    here = before
    if not before.machine:  # else the control plane places instances
        here = moved(before, settings.base_port or before.base_port)
        here = with_readers(here, max(settings.readers, writers - 1))
        here = here.with_unreported(set(here.ids) - set(before.ids))
    here = with_dns(with_api(here, settings.api), settings.dns)
    cache_mib = before.local_cache_mib if settings.local_cache_mib is None else settings.local_cache_mib
    here = replace(
        here,
        is_group=writers > 1,
        processes=tuple(
            each if each.wanted is DesiredState.STOPPED else replace(each, wanted=DesiredState.RUNNING)
            for each in here.processes
        ),
        postgres=before.postgres if settings.postgres is None else settings.postgres,
        mysql=before.mysql if settings.mysql is None else settings.mysql,
        local_cache_mib=None if cache_mib == LOCAL_CACHE_AUTO else cache_mib,
        cache_dir=before.cache_dir if settings.cache_dir is None else settings.cache_dir,
        read_zones=before.read_zones if settings.read_zones is None else settings.read_zones,
        settings=_merged(before.engine, before.settings, settings.engine_settings),
    )
    is_same = here.shared_options == before.shared_options
    return here if is_same or not here.machine else here.with_machine(has_new_settings=True)


def _merged(engine: EngineName, before: Iterable[str], changed: Iterable[str]) -> tuple[str, ...]:
    """Merge engine settings. The later value of a name wins, and NAME= removes it."""
    values = {
        CLIENTS[engine].setting_name(setting.partition("=")[0]): setting for setting in (*before, *changed)
    }
    return tuple(setting for setting in values.values() if setting.partition("=")[2])


def check_ports(spec: DeploymentSpec, alive: Collection[str]) -> None:
    """Raise CommandFailed if another program uses an address that the database needs."""
    advice = "stop that program" if spec.machine else "choose other ports with --base-port"
    for address, id, what in listeners(spec):
        may_be_gateway = what == "cluster endpoint" and "endpoints" in alive
        if id not in alive and what != "api" and not may_be_gateway and is_taken(address):
            raise CommandFailed(f"{address} ({what} of {id}) is in use by another program; {advice}")


def check_api(folder: DataDirectory, settings: Settings) -> None:
    """Raise CommandFailed if the API server cannot listen at --api, so that only a valid address is saved."""
    if settings.api is None:
        return
    before = saved_or_new_spec(folder, settings)
    port = host_and_port(settings.api)[1]
    for address, id, what in listeners(_with_settings(before, settings)):
        if what != "api" and host_and_port(address)[1] == port:
            raise CommandFailed(
                f"the deployment needs port {port} ({what} of {id}): choose another one with --api"
            )
    if "api" not in running(folder, before) and is_taken(settings.api):
        raise CommandFailed(f"{settings.api} is in use by another program: choose another address with --api")

"""Locates the engines' programs, and downloads them from conda-forge, which needs neither root nor a package
manager.

    python -P programs.py FOLDER    fetches them into this folder, unless they are there
    python -P programs.py           fetches them into this Python's environment: by default PostgreSQL, as `postgresql`
    python -P programs.py --link    makes that folder a link to the programs that all clusters of the user share
    python -P programs.py --newest  prints the newest release that is available

--engine, --version and --with choose the package. Each version and set of extensions has its own folder.
conda-forge lacks the extensions of `--with debian-extensions`, so they come from this machine's sources for apt.

If conda-forge is unreachable, the environment's folder becomes a link to Debian's PostgreSQL. The shared folder
never does, because one failed download would then determine the version of all later clusters.

The container image runs this file before it has any other, so this file imports nothing from Sixfold.
"""

import argparse
import asyncio
import fcntl
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

_OF_DEBIAN: Final = Path("/usr/lib/postgresql")
_DATA_OF_ROOT: Final = Path("/usr/local/share")
"""Root runs an engine as another user, who has no access to root's home directory."""

DEBIAN_EXTENSIONS: Final = "debian-extensions"
_DEBIAN_PACKAGES: Final = ("cron", "partman", "pgaudit")

_FETCH_S_MAX: Final = 1800


class NotFetched(Exception):
    """The download has failed."""


def _data_home() -> Path:
    if (chosen := Path(os.environ.get("XDG_DATA_HOME", ""))).is_absolute():
        return chosen
    if os.geteuid() == 0 and os.access(_DATA_OF_ROOT, os.W_OK):
        return _DATA_OF_ROOT
    return Path("/", os.path.expanduser("~"), ".local/share")  # Path.home() raises for a user without a home


def postgres_library(bindir: Path, name: str, major: str = "*") -> Path | None:
    """Return the path of a shared library that comes with the PostgreSQL in this directory."""
    folders = ("lib", "lib*/postgresql", "lib*/pgsql", "lib64", f"../lib*/postgresql{major}")
    return next((it.resolve() for each in folders for it in bindir.parent.glob(f"{each}/{name}.so")), None)


class Package(NamedTuple):
    """An engine's server and clients."""

    name: str
    version: str
    server: str
    wanted: tuple[str, ...]
    extensions: tuple[str, ...] = ()
    is_default: bool = True
    """True if no version was chosen. The environment's folder then counts whatever version it holds."""

    @property
    def label(self) -> str:
        return " with ".join([f"{self.name} {self.version}", *self.extensions])

    def is_in(self, folder: Path) -> bool:
        return os.path.exists(folder / "bin" / self.server)

    @property
    def of_environment(self) -> Path:
        """The folder in this Python's environment, where an image or an offline installation has the package."""
        default = Path(sys.prefix, self.name.lower())
        is_same = not self.extensions and any(default.glob(f"conda-meta/{self.main}-{self.version}.*"))
        return default if self.is_default or is_same else Path(sys.prefix, self.shared.name)

    @property
    def main(self) -> str:
        """The name of the conda-forge package with the server."""
        return self.wanted[0].split()[0]

    @property
    def shared(self) -> Path:
        return _data_home() / "sixfold" / "+".join([f"{self.name.lower()}-{self.version}", *self.extensions])

    @property
    def installed(self) -> Path:
        """The directory whose `bin` has the programs, or will have them after the first start."""
        return self.of_environment if self.is_in(self.of_environment) else self.shared

    def fetch_command(self, *, only_newest: bool = False) -> list[str]:
        """Return the command that downloads the package, or that prints its newest release."""
        engine = next(name for name, each in PACKAGES.items() if each.name == self.name)
        words = [sys.executable, "-P", __file__, "--engine", engine]
        words += [] if self.is_default else ["--version", self.version]
        words += [word for name in self.extensions for word in ("--with", name)]
        return [*words, "--newest" if only_newest else str(self.installed)]


POSTGRES: Final = Package("PostgreSQL", "17", "postgres", ("postgresql >=17.10,<18", "pgvector >=0.8,<1"))
MYSQL: Final = Package("MySQL", "8.4", "mysqld", ("mysql-server >=8.4,<8.5", "mysql-client >=8.4,<8.5"))
PACKAGES: Final = {"postgres": POSTGRES, "mysql": MYSQL}
"""The packages by engine name (cluster/engine.py)."""

ETCD: Final = Package("etcd", "3.4", "etcd", ("etcd >=3.4.16,<3.5",))
"""etcd is not an engine, but is downloaded like one. It holds the metadata of a deployment on three machines or more."""


def package_of(engine: str, version: str = "", extensions: Sequence[str] = ()) -> Package:
    """Return the package of a series or a release (cluster/engines/software.py), with these extensions."""
    default = PACKAGES[engine]
    if not version and not extensions:
        return default
    version = version or default.version
    of_conda = [each for each in extensions if each != DEBIAN_EXTENSIONS]
    if version == default.version:
        wanted = default.wanted
    elif default is MYSQL:
        wanted = (f"mysql-server {version}.*", f"mysql-client {version}.*")
    elif of_conda and "." in version:  # they may have been built only for an earlier release
        wanted = (f"postgresql {version.partition('.')[0]}.*,<={version}", "pgvector")
    else:
        wanted = (f"postgresql {version}.*", "pgvector")
    return Package(default.name, version, default.server, (*wanted, *of_conda), tuple(extensions), False)


def _say(line: str) -> None:
    print(line, file=sys.stderr, flush=True)


def _fetch(package: Package, folder: Path) -> None:
    """Download a package, and make its directory appear atomically. Of several processes, one downloads and the
    others wait."""
    if package.is_in(folder):
        return
    folder = folder.resolve()
    folder.parent.mkdir(parents=True, exist_ok=True)
    with folder.with_name(f".{folder.name}.lock").open("a") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            _say(f"waiting for another process that is downloading {package.name}")
            fcntl.flock(lock, fcntl.LOCK_EX)
        if package.is_in(folder):
            return
        if folder.exists() and any(folder.iterdir()):
            raise FileExistsError(f"{folder} has files but no bin/{package.server}: move it away")
        unfinished = folder.with_name(f".{folder.name}.unfinished")
        shutil.rmtree(unfinished, ignore_errors=True)
        _say(f"downloading {package.label} into {folder} (only once)")
        try:
            with tempfile.TemporaryDirectory() as unpacked:
                of_debian = _unpack_debian_extensions(package, Path(unpacked))
                asyncio.run(asyncio.wait_for(_download(package, unfinished, folder), _FETCH_S_MAX))
                for sibling, source in of_debian.items():
                    shutil.copytree(source, next(unfinished.rglob(sibling)).parent, dirs_exist_ok=True)
        except Exception as error:  # the library's errors have no common class
            raise NotFetched(str(error).partition("\n")[0] or type(error).__name__) from None
        unfinished.rename(folder)


def _unpack_debian_extensions(package: Package, folder: Path) -> dict[str, Path]:
    """Download and unpack them if they are wanted, which needs no root and installs nothing on this machine.

    Returns their directories, each by the name of a file beside which its content belongs.
    """
    if DEBIAN_EXTENSIONS not in package.extensions:
        return {}
    major = package.version.partition(".")[0]
    names = [f"postgresql-{major}-{each}" for each in _DEBIAN_PACKAGES]
    if not shutil.which("apt-get"):
        raise NotFetched(
            f"{', '.join(names)} need Debian's apt: use your own binaries (docs/guides/extensions.md)"
        )
    done = subprocess.run(
        ["apt-get", "download", *names], cwd=folder, capture_output=True, text=True, timeout=_FETCH_S_MAX
    )
    if done.returncode:
        reason = done.stderr.strip().rpartition("\n")[2]
        raise NotFetched(
            f"apt cannot download {', '.join(names)} ({reason}): run `apt-get update`, add the PostgreSQL"
            " project's repository, or choose your distribution's version of PostgreSQL (docs/guides/extensions.md)"
        )
    for file in sorted(folder.glob("*.deb")):
        subprocess.run(["dpkg-deb", "--extract", file, folder / "files"], check=True)
    libraries = folder / f"files/usr/lib/postgresql/{major}/lib"
    shutil.rmtree(libraries / "bitcode", ignore_errors=True)  # it fits only Debian's JIT compiler
    return {
        "plpgsql.so": libraries,
        "plpgsql.control": folder / f"files/usr/share/postgresql/{major}/extension",
    }


async def _solve(package: Package) -> list[Any]:
    # Only a download needs the library, which is slow to load.
    from rattler import Platform, VirtualPackage, solve

    platforms = [Platform.current(), Platform("noarch")]
    return await solve(
        ["conda-forge"], package.wanted, platforms=platforms, virtual_packages=VirtualPackage.detect()
    )


def _newest(package: Package) -> str:
    try:
        packages = asyncio.run(asyncio.wait_for(_solve(package), _FETCH_S_MAX))
    except Exception as error:  # the library's errors have no common class
        raise NotFetched(str(error).partition("\n")[0] or type(error).__name__) from None
    return next(str(each.version) for each in packages if each.name.normalized == package.main)


async def _download(package: Package, unfinished: Path, folder: Path) -> None:
    from rattler import install

    packages = await _solve(package)
    _say(f"  {len(packages)} packages, {sum(each.size or 0 for each in packages) / 1e6:.0f} MB")
    # The programs embed the path of their final directory.
    await install(packages, unfinished, alternative_target_prefix=folder, show_progress=sys.stderr.isatty())


def _debian_postgres() -> Path:
    """Return the directory of Debian's newest PostgreSQL. Root installs one if there is none."""
    servers = "*/bin/postgres"
    if not any(_OF_DEBIAN.glob(servers)) and os.geteuid() == 0 and shutil.which("apt-get"):
        subprocess.run("apt-get update -qq && apt-get install -y -qq postgresql >/dev/null", shell=True)
    if not (found := [server.parents[1] for server in _OF_DEBIAN.glob(servers)]):
        raise FileNotFoundError("install version 15 or newer: apt-get install postgresql")
    return max(found, key=lambda folder: float(folder.name))


def _add_to_environment(folder: Path) -> None:
    """Make this Python environment use the PostgreSQL in the directory.

    An environment that already has one keeps it, because existing data needs that version.
    """
    link = POSTGRES.of_environment
    if POSTGRES.is_in(link):
        return
    if link.is_symlink():
        link.unlink()
    try:
        _fetch(POSTGRES, folder)
    except NotFetched as error:
        _say(f"PostgreSQL did not come from conda-forge: {error}\nusing Debian's")
        folder = _debian_postgres()
    if folder != link:
        link.symlink_to(folder)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    where = parser.add_mutually_exclusive_group()
    where.add_argument("folder", nargs="?", type=Path)
    where.add_argument("--link", action="store_true")
    where.add_argument("--newest", action="store_true")
    parser.add_argument("--engine", choices=[*PACKAGES, "etcd"], default="postgres")
    parser.add_argument("--version", default="", help="a series or a release")
    parser.add_argument("--with", dest="extensions", action="append", default=[], metavar="PACKAGE")
    arguments = parser.parse_args()
    package = ETCD
    if arguments.engine in PACKAGES:
        package = package_of(arguments.engine, arguments.version, sorted(arguments.extensions))
    if arguments.link and package is not POSTGRES:
        parser.error("--link is only for the default PostgreSQL")
    signal.signal(signal.SIGINT, signal.SIG_DFL)  # the next run cleans up
    os.umask(0o022)  # the engine may run as a user of its own
    try:
        if arguments.newest:
            print(_newest(package), flush=True)
        elif arguments.folder is None and package is POSTGRES:
            _add_to_environment(POSTGRES.shared if arguments.link else POSTGRES.of_environment)
        else:
            _fetch(package, arguments.folder or package.of_environment)
    except (NotFetched, OSError) as error:
        _say(f"cannot download {package.name}: {error}")
        return 1
    return 0


if __name__ == "__main__":
    # The library's threads may still be running. They would crash an interpreter that exits normally
    # (https://github.com/PyO3/pyo3-async-runtimes/issues/40).
    os._exit(main())

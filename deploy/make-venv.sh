#!/bin/sh
# Create the virtual environment that everything runs in. This also works with a bare Debian python3, whose venv
# comes without pip until python3-venv is installed.
# Its Python is the one in PYTHON, else that of the existing environment, else an optimised build, else python3.
set -eu
venv=$1
same_path=
umask 022

# The interpreter is much faster if it was built with profile-guided optimisation. Debian's is, though its recorded
# options do not say so; pyenv's is not.
optimised_python() {
    for each in python3 /usr/bin/python3 /usr/local/bin/python3 python3.11 python3.12 python3.13; do
        "$each" -c '
import ensurepip, os, sys, sysconfig, venv
of_debian = sys.base_prefix == "/usr" and os.path.exists("/etc/debian_version")
optimised = of_debian or "--enable-optimizations" in sysconfig.get_config_var("CONFIG_ARGS")
sys.exit(sys.version_info < (3, 11) or not optimised)' 2>/dev/null && echo "$each" && return
    done
}

# Move the old environment aside. It is restored if this script fails.
set_aside() {
    rm -rf "$venv.old"
    mv "$venv" "$venv.old"
    trap 'if [ $? = 0 ]; then rm -rf "$venv.old"; else rm -rf "$venv"; mv "$venv.old" "$venv"; fi' EXIT
    trap 'exit 1' HUP INT TERM
}

python=${PYTHON:-$(readlink -e "$venv/bin/python" || optimised_python || echo python3)}
"$python" -c 'import sys; sys.exit(sys.version_info < (3, 11))' || {
    echo "sixfold needs Python 3.11 or newer; $python is $("$python" --version 2>&1). Set PYTHON=..." >&2
    exit 1
}
if [ -x "$venv/bin/python" ]; then
    made_in=$(sed -n 's/^command = .* -m venv [^/]*//p' "$venv/pyvenv.cfg")
    if [ -n "$made_in" ] && [ ! "$made_in" -ef "$venv" ]; then
        # Python's scripts and running processes contain the old path.
        echo "the project has moved: recreating $venv"
        [ ! -e "$venv/ready" ] || "$venv/bin/python" -m sixfold down --dir .sixfold
        set_aside
    elif [ "$("$python" -VV)" != "$("$venv/bin/python" -VV)" ]; then
        echo "$venv uses a different Python than $python: recreating it"
        set_aside
        same_path=yes
    fi
fi
if [ ! -x "$venv/bin/python" ] && ! "$python" -m venv "$venv" >/dev/null 2>&1; then
    rm -rf "$venv"
    if [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null; then
        echo "installing python3-venv"
        apt-get update -qq && apt-get install -y -qq python3-venv >/dev/null
    else
        echo "this Python cannot create a virtual environment; install it: apt-get install python3-venv" >&2
        exit 1
    fi
    "$python" -m venv "$venv"
fi
# Otherwise setup.py downloads a compiler, but it cannot get Python's headers.
if [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null && [ -z "${SIXFOLD_BUILD_WITHOUT:-}" ]; then
    headers=$("$python" -c 'import sysconfig; print(sysconfig.get_path("include"))')
    packages=$(command -v gcc >/dev/null || echo gcc libc6-dev; [ -e "$headers/Python.h" ] || echo "${headers##*/}-dev")
    if [ "$packages" ]; then
        echo installing $packages
        apt-get update -qq && apt-get install -y -qq --no-install-recommends $packages >/dev/null ||
            echo "they could not be installed" >&2
    fi
fi
echo "installing Sixfold and its libraries into $venv, with $("$venv/bin/python" -V) ($(readlink -e "$venv/bin/python"))"
# After a failed build, no module of older sources may stay. The older admission library is safer than none.
find ./*/ -maxdepth 1 -name '_*.so' ! -name '_preload.*' -delete
"$venv/bin/python" -m pip install --quiet --disable-pip-version-check --no-compile --constraint requirements.lock --editable .
install deploy/sixfold "$venv/bin"

# The data needs the same PostgreSQL as before. Release 0.1.0 created a directory here, which works only at its
# original path.
if [ -L "$venv.old/postgresql" ] || { [ "$same_path" ] && [ -d "$venv.old/postgresql" ]; }; then
    cp -aT "$venv.old/postgresql" "$venv/postgresql"
fi
"$venv/bin/python" -P runtime/programs.py --link
if [ -d "$venv.old/postgresql/conda-meta" ] && [ ! -d "$venv/postgresql/conda-meta" ]; then
    echo "the data needs the PostgreSQL of conda-forge: try again when conda-forge is reachable" >&2
    exit 1
fi

# PostgreSQL's client programs: older ones refuse a newer server.
for name in clusterdb createdb createuser dropdb dropuser pg_amcheck pg_basebackup pg_dump pg_dumpall pg_isready \
    pg_receivewal pg_recvlogical pg_restore pgbench psql reindexdb vacuumdb vacuumlo; do
    ln -sfn "../postgresql/bin/$name" "$venv/bin/$name"
done

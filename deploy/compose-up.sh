#!/bin/sh
# Start the deployment in containers, wait until it serves, and print what to type next.
set -eu
cd "$(dirname "$0")/.."
compose=deploy/compose.sh
has_volume() { docker volume inspect "${COMPOSE_PROJECT_NAME:-deploy}_$1" >/dev/null 2>&1; }
if has_volume control && ! has_volume az1; then
    echo "the volumes of release 0.1.0 have data that a new deployment would lack: convert them as docs/operate/compose.md describes" >&2
    exit 1
fi
[ -s deploy/password ] || (umask 077; head -c 18 /dev/urandom | base64 | tr '+/' '-_' >deploy/password)
# Build first: `up --build` would look for the image in a registry, for the services that only name it.
$compose build
$compose up --detach
hosts=172.28.1.11,172.28.2.12,172.28.3.13
writer="host=$hosts port=5440 user=sixfold dbname=main sslmode=require target_session_attrs=read-write"
echo "waiting for the writer and the three zones"
give_up=$(($(date +%s) + 300))
until engine=$($compose exec -T machine1 /opt/venv/bin/python -c "
import json, pathlib, psycopg, pymysql, subprocess
from runtime.password_file import read_password
login = dict(password=read_password(pathlib.Path('/run/secrets/password')), connect_timeout=5)
status = json.loads(subprocess.check_output(['sixfold', 'status', '--json']))
assert len(status['metadata']['members']) >= 3  # only then may any zone be lost
assert not any(each['segments_to_move'] for each in status['machines'])
engine = status['engine']
for host in '$hosts'.split(','):
    if engine == 'mysql':
        pymysql.connect(host=host, port=5440, user='sixfold', ssl={'verify_mode': False}, **login)
    else:
        psycopg.connect('$writer', host=host, target_session_attrs='any', **login)
if engine == 'postgres':
    psycopg.connect('$writer', **login)
print(engine)" 2>/dev/null); do
    [ "$(date +%s)" -lt $give_up ] || { echo "not ready after five minutes; see: $compose logs" >&2; exit 1; }
    sleep 1
done
echo "Sixfold is running in containers. Connect with:"
if [ "$engine" = mysql ]; then
    echo "  MYSQL_PWD=\$(cat deploy/password) mysql -h ${hosts%%,*} -P 5440 -u sixfold --ssl-mode=REQUIRED main"
else
    echo "  PGPASSWORD=\$(cat deploy/password) psql '$writer'"
fi
echo "  $compose exec machine1 sixfold status"
echo "  $compose exec machine1 sixfold clone dev"

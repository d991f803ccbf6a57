#!/bin/sh
# Run Docker Compose on the deployment in containers, from any directory: deploy/compose.sh logs machine1
# `deploy/compose.sh layout` prints which of the two layouts is in use (docs/operate/compose.md).
set -eu
old_volume=${COMPOSE_PROJECT_NAME:-deploy}_control
if [ "${SIXFOLD_COMPOSE:-}" ]; then
    layout=$SIXFOLD_COMPOSE
elif [ "$(docker volume inspect --format '{{.Name}}' "$old_volume" 2>/dev/null)" = "$old_volume" ]; then
    layout=processes
else
    layout=machines
fi
case $layout in
machines) file=$(dirname "$0")/docker-compose.yml ;;
processes) file=$(dirname "$0")/docker-compose.processes.yml ;;
*) echo "SIXFOLD_COMPOSE must be machines or processes, not $layout" >&2 && exit 1 ;;
esac
if [ "$*" = layout ]; then
    echo "$layout"
    exit
elif docker compose version >/dev/null 2>&1; then
    exec docker compose -f "$file" "$@"
elif command -v docker-compose >/dev/null; then
    exec docker-compose -f "$file" "$@"
fi
echo "Docker Compose is missing; install it: https://docs.docker.com/compose/install/" >&2
exit 1

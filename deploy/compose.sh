#!/bin/sh
# Run Docker Compose on the deployment in containers, from any directory: deploy/compose.sh logs machine1
set -eu
file=$(dirname "$0")/docker-compose.yml
if docker compose version >/dev/null 2>&1; then
    exec docker compose -f "$file" "$@"
elif command -v docker-compose >/dev/null; then
    exec docker-compose -f "$file" "$@"
fi
echo "Docker Compose is missing; install it: https://docs.docker.com/compose/install/" >&2
exit 1

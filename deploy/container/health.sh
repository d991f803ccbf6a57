#!/bin/sh
# The container's health check: a writer accepts connections through the proxy.
if grep -q '^  "engine": "mysql"' "$SIXFOLD_DIR/cluster.json"; then
    exec mysqladmin --no-defaults --user=sixfold --connect-timeout=3 ping
fi
exec pg_isready --host=/run/postgresql --port=5440 --username=sixfold --dbname=postgres

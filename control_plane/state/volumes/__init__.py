"""Rules for the history of volumes: retention, fork points and backups. Pure."""

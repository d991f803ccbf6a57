"""PostgreSQL's replication to readers, between regions, and from an import's source."""

"""MySQL's replication to readers, between regions and writers, and from an import's source."""

"""`sixfold extensions`: PostgreSQL's extensions, access to S3, and reindexing."""

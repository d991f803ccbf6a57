"""What commands do to a global database: create a secondary region, change the primary, and detach a region."""

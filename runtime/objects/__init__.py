"""Object stores: directories and buckets, and their access keys."""

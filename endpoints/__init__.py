"""A cluster's endpoints: stable addresses that route clients to the right instance."""

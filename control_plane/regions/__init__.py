"""Global databases: the exchange of the topology, switchover, promotion and failback."""

"""What commands do to a deployment: its machines, storage nodes, processes, logs and console."""

"""The node's RPC handlers, and the log stream of a writer."""

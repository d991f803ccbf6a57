"""The machines of a deployment, and the processes that each of them runs."""

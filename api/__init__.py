"""The AWS-compatible APIs and the web console. Like the CLI, they are clients of the control plane."""

"""The control plane: it stores the desired state and reconciles the deployment with it.

It holds no user data.
"""

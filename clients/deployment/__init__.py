"""Reaches a deployment's control plane and engines, and waits until they are ready."""

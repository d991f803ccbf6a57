"""The clusters of git branches, for `run --branch` and `clusters`."""

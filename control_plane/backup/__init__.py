"""Continuous backup and restore: uploads log and layers to backup locations, and restores from them."""

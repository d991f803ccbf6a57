"""Recurring jobs, and their schedule expressions. Pure."""

"""Derives a cluster's flags and the keys of its configuration file from one table."""

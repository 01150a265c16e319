"""Measures, gathers and judges the health of a zone's processes, without Ray."""

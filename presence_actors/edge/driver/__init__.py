"""Turns connections into events for the gateway's machine, and its effects into writes."""

"""Accepts TCP connections and upgrades them to WebSockets."""

"""Hosts a worker or a gateway inside a `NodeActor`. Start with `process.py`."""

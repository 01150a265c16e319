"""The four jobs of `Cluster`: `starting`, `changing`, `faults` and `stopping`.

They share a `handle`, which reaches the zone's actors through Ray and keeps its state folder.
"""

"""Keeps `ClusterApart`, the released name of `ClusterProcess`."""

from presence_actors.actors.cluster_process import ClusterProcess as ClusterApart

__all__ = ["ClusterApart"]

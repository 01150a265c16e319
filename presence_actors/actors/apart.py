"""Keeps the released import path of `ClusterApart`."""

from presence_actors.actors.cluster_process import ClusterApart

__all__ = ["ClusterApart"]

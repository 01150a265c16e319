"""Measures, gathers and judges the health of a zone's processes, without Ray.

Each seat has a `monitor`. A `survey` gathers the seats' reports over the peer links. `diagnosis`
finds the troubles in it, and `metrics` the figures that `metrics_server` gives to Prometheus.
`racks` judges what the loss of a whole rack would do.
"""

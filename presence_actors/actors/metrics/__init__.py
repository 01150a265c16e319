"""Exports a zone's figures to Prometheus, and through Ray.

Machines and drivers only count. `readings` turns their figures into the metrics of `catalog`, when
`server` is scraped or `ray_export` reports.
"""

"""Presents the results of experiments as pages, plots and JSON.

Start with `pages`. A page is one file without scripts. Its `plots` are made of small `panels`,
which `figures` renders twice: one by one for the page, where they stack on a phone, and together as
a PNG for a paper.
"""

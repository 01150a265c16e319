"""Presents the results of experiments as pages, plots and JSON.

Start with `pages` and `sweep_page`. A page is one file without scripts. Its `plots` are made of
small `panels`, which `figures` renders one by one for the page, where they stack on a phone, and
together as PNG, SVG and PDF. `tables` and `histories` write the files for other programs.
"""

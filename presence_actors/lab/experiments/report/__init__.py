"""Presents the results of experiments as a page, plots, CSV and JSON.

Start with `study`: the reports that one command has made or joined, and the measures that it shows.
`page` fills the template `page.html` with any study, and `plots` draws it. A page is one file
without scripts. `files` and `histories` read and write the files for other programs.
"""

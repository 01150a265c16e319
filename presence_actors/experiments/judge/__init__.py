"""Judges a history against its schedule, by the same rules for every strategy and target.

`truth` derives from the schedule what a site may show and when. `mistakes` finds the spans in which
a site showed something else, `rules` decides which of those make a run invalid, and `measures` and
`series` summarise the run.
"""

from presence_actors.experiments.judge.run import judge

__all__ = ["judge"]

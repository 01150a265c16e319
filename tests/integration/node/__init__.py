"""A package, so that the fixture `zones` ends with the last test of this folder."""

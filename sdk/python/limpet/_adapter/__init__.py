"""The only code that imports Hatchet's SDK at run time."""

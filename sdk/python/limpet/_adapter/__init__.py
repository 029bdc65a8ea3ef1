"""The only code that knows Hatchet's SDK."""

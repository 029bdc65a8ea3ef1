"""Helpers that know nothing about classes: options, values, settings and logs."""

"""The state of one instance of a stored class. `_key_state` has the overview."""

"""The instances in the memory of a worker or of a fake cluster. `_instances` has the overview."""

"""The parts of a caller and of a worker that need a real cluster."""

"""The models are the GGUF files in the directory MODELS. A model's name is its file's name without ".gguf"."""

import math
import os
from pathlib import Path

DIRECTORY = Path(os.environ.get("MODELS", "models")).resolve()

# Beside the weights, a server of SmolLM2-135M needs this much for its code, its buffers and the cache of its context.
SERVER_MEGABYTES = 200


def list_models() -> dict[str, Path]:
    return {file.stem: file for file in sorted(DIRECTORY.glob("*.gguf"))}


def find_file(name: str) -> Path:
    """Returns a model's file, or raises LookupError. Callers choose the name, so it never becomes part of a path."""
    models = list_models()
    if name not in models:
        raise LookupError(f"unknown model {name!r:.100}; the models are: {', '.join(models) or 'none'}")
    return models[name]


def estimate_megabytes(name: str) -> int:
    """Returns the memory that a model's server needs."""
    return math.ceil(find_file(name).stat().st_size / 1e6) + SERVER_MEGABYTES

"""Stateful classes for Limpet: one instance for each key, in the memory of a worker.

`_declare` checks a class and describes it. On a worker, `_worker` turns each method into a workflow, whose task
`_instances` executes. A caller goes from `_call` through `_transport`. `testing` replaces the transport, and uses the
same `_instances`.
"""

# This import raises a clear error if Python or the SDK is too old, so it must come first.
from limpet import _requirements as _requirements

# isort: split
from limpet._app import App
from limpet._call import Call, Chunk, start
from limpet._declare import method
from limpet._errors import CallError, ClusterError, HookError
from limpet._stateful import Stateful
from limpet._threads import to_thread
from limpet._worker import Worker

__all__ = [
    "App",
    "Call",
    "CallError",
    "Chunk",
    "ClusterError",
    "HookError",
    "Stateful",
    "Worker",
    "method",
    "start",
    "to_thread",
]

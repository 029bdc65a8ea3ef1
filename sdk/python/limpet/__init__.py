"""Limpet sends work to the worker that has its state. This is its library for classes with a key.

Each key has one instance in the memory of a worker. Declare a `Stored` or `Stateful` class with `App.stateful`, and
serve it with `App.worker`. Sticky workflows use Hatchet's SDK unchanged; `App.hatchet` is its client.

The file sdk/DESIGN.md in the repository describes the layers of the library.
"""

# This import raises a clear error if Python is too old, so it must come first.
from limpet._base import _requirements as _requirements

# isort: split
from limpet import blocking as blocking
from limpet._app import App
from limpet._call import Call, UnfinishedCall, attach, list_calls, start
from limpet._declare import method
from limpet._errors import (
    AppError,
    CallError,
    ClusterError,
    HookError,
    NonRetryableError,
    RetryAfterError,
    StateError,
    StepError,
    StepInterrupted,
)
from limpet._folder import Folder
from limpet._instances._current_call import CurrentCall, current_call
from limpet._instances._step_api import step, step_id
from limpet._instances._yielding_step import YieldingStep, yielding_step
from limpet._port import Port
from limpet._read_list import ListPage, read_list
from limpet._resource import Resource
from limpet._stateful import Stateful
from limpet._stored import Stored, delete_key, list_keys, read_state
from limpet._stored_list import JsonItem, ListView, StoredList
from limpet._task import Chunk, InstanceInfo, Update, current_call_id
from limpet._threads import to_thread
from limpet._tickets import create_ticket, create_url, current_user
from limpet._watch import Updates, watch
from limpet._worker import Worker, WorkerLabel

__all__ = [
    "App",
    "AppError",
    "Call",
    "CallError",
    "Chunk",
    "ClusterError",
    "CurrentCall",
    "Folder",
    "HookError",
    "InstanceInfo",
    "JsonItem",
    "ListPage",
    "ListView",
    "NonRetryableError",
    "Port",
    "Resource",
    "RetryAfterError",
    "StateError",
    "Stateful",
    "StepError",
    "StepInterrupted",
    "Stored",
    "StoredList",
    "UnfinishedCall",
    "Update",
    "Updates",
    "Worker",
    "WorkerLabel",
    "YieldingStep",
    "attach",
    "create_ticket",
    "create_url",
    "current_call",
    "current_call_id",
    "current_user",
    "delete_key",
    "list_calls",
    "list_keys",
    "method",
    "read_list",
    "read_state",
    "start",
    "step",
    "step_id",
    "to_thread",
    "watch",
    "yielding_step",
]

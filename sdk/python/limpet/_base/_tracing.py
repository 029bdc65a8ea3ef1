"""Spans for calls, if the program has imported OpenTelemetry."""

import contextlib
import sys
from collections.abc import Mapping
from importlib import import_module
from typing import Any


def current_metadata() -> dict[str, str]:
    """Returns the metadata that puts a new run into the current trace."""
    metadata: dict[str, str] = {}
    if "opentelemetry.trace" in sys.modules:
        _propagator().inject(metadata)
    return metadata


def span(
    name: str, metadata: Mapping[str, Any], attributes: Mapping[str, Any], *, is_recorded: bool
) -> contextlib.AbstractContextManager[Any]:
    """Returns the span of an attempt, in the trace of its run. Exceptions can quote the input of an unrecorded call."""
    if (trace := sys.modules.get("opentelemetry.trace")) is None:
        return contextlib.nullcontext()
    parent = _propagator().extract({key: value for key, value in metadata.items() if isinstance(value, str)})
    started: contextlib.AbstractContextManager[Any] = trace.get_tracer("limpet").start_as_current_span(
        name,
        context=parent,
        kind=trace.SpanKind.CONSUMER,
        attributes=attributes,
        record_exception=is_recorded,
        set_status_on_exception=is_recorded,
    )
    return started


def _propagator() -> Any:
    return import_module("opentelemetry.trace.propagation.tracecontext").TraceContextTextMapPropagator()

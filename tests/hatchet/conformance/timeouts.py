"""Explains from the workers' records whether the SDK or the cluster has let a task reach its execution timeout."""

import math
from collections.abc import Mapping
from typing import Any

from evidence import Line, dropped_runs


def explain_timeouts(tasks: list[dict[str, Any]], lines: list[Line], killed_at: Mapping[str, float]) -> list[str]:
    """Returns a sentence for each task that has timed out.

    tasks is the list that `limpet run get` prints, and lines include the records of the run and of its children.
    killed_at contains the Unix time at which each killed worker died.
    """
    return [
        f"task {task['name']} timed out because {_cause(task, lines, killed_at)}"
        for task in tasks
        if _has_timed_out(task)
    ]


def is_timeout_of_sdk(task: dict[str, Any], lines: list[Line]) -> bool:
    """Reports whether a task has timed out because the SDK dropped its completion, or that of a child."""
    if not _has_timed_out(task):
        return False
    events = _last_attempt(task, lines)
    if "end" in events:
        return "dropped" in events and "acknowledged" not in events
    return "begin" in events and bool(_dropped_children(task, lines))


def _end_of(task_or_run: dict[str, Any]) -> float:
    return int(task_or_run.get("finished_ms", 0)) / 1000 or math.inf


def _last_attempt(task: dict[str, Any], lines: list[Line]) -> dict[str, Line]:
    """Returns the records of a task's last attempt up to its timeout, by event."""
    attempt = (task["id"], task.get("attempt", 0))
    return {line.event: line for line in lines if (line.task_run, line.attempt) == attempt and line.at <= _end_of(task)}


def _dropped_children(task: dict[str, Any], lines: list[Line]) -> list[str]:
    """Returns the children that were unfinished at the task's timeout, and whose completion the SDK had dropped.

    A child that ended earlier doesn't count, because the cluster then had to tell the parent.
    """
    ended_at = _end_of(task)
    unfinished = {child["id"] for child in task.get("children", []) if _end_of(child) >= ended_at}
    return sorted(unfinished & dropped_runs([line for line in lines if line.at <= ended_at]))


def _has_timed_out(task: dict[str, Any]) -> bool:
    return "Task exceeded timeout" in task.get("error", "")


def _cause(task: dict[str, Any], lines: list[Line], killed_at: Mapping[str, float]) -> str:
    ended_at, latest = _end_of(task), _last_attempt(task, lines)
    if "begin" not in latest:
        return "no worker began its last attempt: the cluster lost the task"
    worker = latest["begin"].name
    if "acknowledged" in latest:
        return f"the cluster lost the completion that it had acknowledged to {worker}"
    if killed_at.get(worker, ended_at) < ended_at:
        return f"the cluster left it with {worker}, which had been dead for {ended_at - killed_at[worker]:.0f} s"
    if "dropped" in latest:
        return f"the SDK of {worker} dropped its completion"
    if "end" in latest:
        return f"it ended on {worker}, whose records have no answer to its completion"
    if children := _dropped_children(task, lines):
        return f"it waited for its child {children[0]}, whose completion the SDK dropped"
    return f"it was still running on {worker}"

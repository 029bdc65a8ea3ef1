"""Turns a class into the workflows and the label that the cluster needs. All libraries use the same names and JSON."""

from collections.abc import Mapping
from datetime import timedelta
from typing import Any

from limpet._declare import Class, Method
from limpet._instances._leftovers import FREE_RETRIES, FREE_SECONDS
from limpet._wire.link import Registration
from limpet._wire.messages import Message, message_type, rpc

SHARED_SLOT_TYPE = "limpet.shared"
SHARED_SLOTS = 100

_GROUP_ROUND_ROBIN = 3
_MILLISECOND = timedelta(milliseconds=1)
_STORED_SUFFIX = ":stored"


def label(space: str, cls: Class) -> tuple[str, str]:
    options = [f"max={cls.max_keys}"] if cls.max_keys else []
    options += [f"{name}={d.total_seconds():.0f}s" for name, d in [("idle", cls.idle), ("age", cls.age)] if d]
    return f"limpet.key.{space}", " ".join([*options, f"free={space}-free", "state=memory"])


def worker_classes(classes: dict[str, Class], disk_id: str = "", totals: Mapping[str, int] | None = None) -> bytes:
    """Returns the options that a worker declares for its classes, which are given by space. It is empty for none.

    `totals` has the worker's resources by name, in thousandths.
    """
    declared = [
        {
            "space": space,
            "version": c.version,
            "never_evicts": not c.evicts,
            "keeps_until_idle": c.keeps_until_idle,
            "shared_methods": _methods_with(c, "shared"),
            "at_most_once_methods": _methods_with(c, "at_most_once"),
            "folder": _folder_options(c),
            "ports": message_type("PortOptions")(keep_ms=_keep_ms(c)) if c.ports else None,
            "resource": _resource_options(c, totals or {}),
            "stored": None if c.state_type is None else message_type("StoredOptions")(keep_ms=_keep_ms(c)),
        }
        for space, c in classes.items()
        if _has_worker_options(c)
    ]
    unrecorded = [space for space, c in classes.items() if not c.is_recorded]
    message = message_type("WorkerClasses")(classes=declared, unrecorded=unrecorded, disk=disk_id)
    return bytes(message.SerializeToString())


def _folder_options(cls: Class) -> Message:
    if cls.folder is None:
        return None
    wait_ms, keep_ms = cls.folder.wait // _MILLISECOND, _keep_ms(cls)
    return message_type("FolderOptions")(hard=cls.folder.is_hard, wait_ms=wait_ms, keep_ms=keep_ms)


def _resource_options(cls: Class, totals: Mapping[str, int]) -> Message:
    if cls.resource is None:
        return None
    return message_type("ResourceOptions")(name=cls.resource.name, total=totals.get(cls.resource.name, 0))


def _keep_ms(cls: Class) -> int:
    return cls.keep // _MILLISECOND if cls.keep else 0


def _has_worker_options(cls: Class) -> bool:
    has_methods = _methods_with(cls, "shared") or _methods_with(cls, "at_most_once")
    has_members = cls.state_type is not None or cls.ports or cls.resource is not None
    return bool(not cls.evicts or cls.keeps_until_idle or cls.version > 0 or has_methods or has_members)


def _methods_with(cls: Class, option: str) -> list[str]:
    return sorted(method.name.lower() for method in cls.methods.values() if getattr(method.options, option))


def method_workflow(space: str, method: Method) -> Message:
    name = method.name.lower()
    timeout = f"{method.options.timeout.total_seconds():.0f}s"
    workflow = _workflow(f"{space}.{name}", name, retries=method.options.retries, timeout=timeout)
    task = workflow.tasks[0]
    if backoff := method.options.backoff:
        task.backoff_factor, task.backoff_max_seconds = 2, int(backoff.total_seconds())
    if start_timeout := method.options.start_timeout:
        task.schedule_timeout = f"{start_timeout.total_seconds():.0f}s"
    if method.options.at_most_once:
        task.max_reassignments_allowed = 0
    workflow.description = method.description or ""
    workflow.concurrency_arr.add(
        name=f"limpet.key.{space}",
        is_tenant_scoped=True,
        expression="input.key",
        max_runs=1,
        limit_strategy=_GROUP_ROUND_ROBIN,
    )
    return workflow


def free_workflow(space: str) -> Message:
    options = {"retries": FREE_RETRIES, "backoff_factor": 1.5, "backoff_max_seconds": 15, "schedule_timeout": "86400s"}
    return _workflow(f"{space}-free", "free", timeout=f"{FREE_SECONDS}s", **options)


def register(cls: Class, workflow: Message, method: Method | None) -> tuple[Registration, list[str]]:
    """Returns the request that registers a workflow of a class, and the actions that its worker must offer."""
    actions = [workflow.tasks[0].action]
    options = {
        "stored": method is not None and cls.state_type is not None,
        "unrecorded": not cls.is_recorded,
        "shared": method is not None and bool(method.options.shared),
        "timer_only": method is not None and bool(method.options.timer_only),
    }
    if options["stored"]:  # the plain action serves calls from before the class was stored
        workflow.tasks[0].action += _STORED_SUFFIX
        actions.append(workflow.tasks[0].action)
    request = rpc("PutClassWorkflow").request(workflow=workflow.SerializeToString(), options=options)
    return Registration("PutClassWorkflow", request.SerializeToString()), actions


def _workflow(name: str, task: str, **options: Any) -> Message:
    return rpc("PutWorkflow").request(name=name, tasks=[{"readable_id": task, "action": f"{name}:{task}", **options}])

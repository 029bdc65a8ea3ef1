"""The documented example of sticky assignment, for the installed version of the SDK."""

from versions import IS_SDK_1

if IS_SDK_1:
    from snippet_1 import hatchet, sticky_child_workflow, sticky_workflow
else:
    from snippet_2 import hatchet, sticky_child_workflow, sticky_workflow

__all__ = ["hatchet", "sticky_child_workflow", "sticky_workflow"]

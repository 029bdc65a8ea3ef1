"""Refuses the import if Python or the SDK is too old.

The package also installs in such environments, because it contains the program. So Python 3.8 must be able to run this
file.
"""

import platform
import re
from importlib import metadata


def _numbers(version: str) -> "tuple[int, ...]":
    return tuple(int(number) for number in re.findall(r"\d+", version)[:3])


def _check() -> None:
    if _numbers(platform.python_version()) < (3, 11):
        raise ImportError(
            f"the library limpet needs Python 3.11 or newer, and this is {platform.python_version()}; "
            "the program limpet works with any version"
        )
    try:
        installed = metadata.version("hatchet-sdk")
    except metadata.PackageNotFoundError:
        installed = "none"
    if not (2, 0, 3) <= _numbers(installed) < (3,):
        raise ImportError(
            f"the library limpet needs hatchet-sdk 2.0.3 or a later 2.x, and the installed version is {installed}; "
            "run pip install 'hatchet-sdk>=2.0.3,<3', or use another environment if your code needs the SDK 1"
        )


_check()

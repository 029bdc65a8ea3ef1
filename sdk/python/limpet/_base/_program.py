"""The search for the program limpet."""

import os
import shutil
import site
import sysconfig


def find_program() -> str:
    """Returns the absolute path of `LIMPET_BIN`, or else of the program in this Python environment or in the PATH."""
    if given := os.environ.get("LIMPET_BIN"):
        if program := shutil.which(given):
            return os.path.abspath(program)
        raise FileNotFoundError(f"LIMPET_BIN is {given!r}: must be the path of the program limpet")
    scripts = sysconfig.get_path("scripts")
    if site.USER_SITE and __file__.startswith(site.USER_SITE):  # after pip install --user
        scripts = sysconfig.get_path("scripts", sysconfig.get_preferred_scheme("user"))
    if program := shutil.which("limpet", path=scripts) or shutil.which("limpet"):
        return os.path.abspath(program)
    raise FileNotFoundError(
        "the program limpet is not installed; pip builds it from the sources only if Go is there. "
        "Install Go and reinstall the package, install a wheel with the program, or set LIMPET_BIN to its path"
    )

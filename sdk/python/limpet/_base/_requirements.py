"""Refuses the import if Python is too old.

The package also installs in such environments, because it contains the program. So Python 3.8 must be able to run this
file.
"""

import platform

if tuple(int(number) for number in platform.python_version_tuple()[:2]) < (3, 11):
    raise ImportError(
        f"the library limpet needs Python 3.11 or newer, and this is {platform.python_version()}; "
        "the program limpet works with any version"
    )

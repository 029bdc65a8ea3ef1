"""The worker that `DevCluster.worker` starts.

The arguments are its resources as JSON, the app's variable, the app's module, and further modules.
"""

import importlib
import json
import os
import sys

from limpet._app import Target

if __name__ == "__main__":
    modules = [importlib.import_module(name) for name in sys.argv[3:]]
    app = getattr(modules[0], sys.argv[2])
    app._target = Target()  # the app may have a client for another cluster
    app.worker(f"test-{os.getpid()}", resources=json.loads(sys.argv[1])).start()

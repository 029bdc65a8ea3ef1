"""Two models load more slowly than a request waits, and only one fits: `make trial NAME=slow-loads`.

pytest collects this file only by its name, because the trial takes minutes. The three languages run side by side.
"""

import contextlib
import http.client
import json
import time
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import urlsplit

from driver import LANGUAGES, unique_class
from test_ports import after_script, serve

LOAD_SECONDS = 70  # a request waits for 60 s
PATIENCE_SECONDS = 3 * LOAD_SECONDS + 30


def ask_until_served(bed, key):
    """Acts like a client that obeys Retry-After. It returns the key that has answered."""
    deadline = time.monotonic() + PATIENCE_SECONDS
    while True:
        connection = http.client.HTTPConnection(urlsplit(bed.cluster.url).netloc, timeout=PATIENCE_SECONDS)
        headers = {"Authorization": f"Bearer {bed.cluster.token}"}
        connection.request("GET", f"/api/v1/port/{key.cls}/{key.key}/web/", headers=headers)
        answer = connection.getresponse()
        text = answer.read().decode()
        connection.close()
        if answer.status == 200:
            return json.loads(text)["env"]["KEY"]
        assert answer.status == 503 and time.monotonic() < deadline, f"{key.cls}: {answer.status} {text}"
        time.sleep(int(answer.headers["Retry-After"]))


def test_each_model_is_loaded_once_and_served(real_bed):
    keys = []
    with contextlib.ExitStack() as workers, ThreadPoolExecutor(2 * len(LANGUAGES)) as threads:
        for language in LANGUAGES:
            cls = unique_class(f"sizedports{language}")
            workers.enter_context(real_bed.worker(language, cls, env={"GPU": "24"}))
            keys += [real_bed.key_of(cls), real_bed.key_of(cls)]
        for key in keys:
            key.file("amount").write_text("14")
            key.set_steps("load", serve(key, program=after_script(f"sleep {LOAD_SECONDS}")))
        assert list(threads.map(lambda key: ask_until_served(real_bed, key), keys)) == [key.key for key in keys]
    assert [(key.cls, key.events().count("load")) for key in keys] == [(key.cls, 1) for key in keys]

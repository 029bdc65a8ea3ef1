"""Two models load more slowly than a request waits, and only one fits: `make trial NAME=slow-loads`.

pytest collects this file only by its name, because the trial takes minutes. The three languages run side by side.
"""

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


def serve_two_models(bed, language):
    """Returns how often each model was loaded."""
    cls = unique_class(f"sizedports{language}")
    keys = [bed.key_of(cls) for _ in range(2)]
    for key in keys:
        key.file("amount").write_text("14")
        key.set_steps("load", serve(key, program=after_script(f"sleep {LOAD_SECONDS}")))
    with bed.worker(language, cls, env={"GPU": "24"}), ThreadPoolExecutor() as threads:
        assert list(threads.map(lambda key: ask_until_served(bed, key), keys)) == [key.key for key in keys]
    return [key.events().count("load") for key in keys]


def test_each_model_is_loaded_once_and_served(real_bed):
    with ThreadPoolExecutor() as threads:
        loads = threads.map(lambda language: serve_two_models(real_bed, language), LANGUAGES)
        assert dict(zip(LANGUAGES, loads, strict=True)) == {language: [1, 1] for language in LANGUAGES}

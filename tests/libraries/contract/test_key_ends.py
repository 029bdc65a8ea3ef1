"""Scenarios for the end of a stored key: its expiry after a deploy, and the tickets that its deletion ends."""

from datetime import UTC, datetime, timedelta

import pytest
from driver import to_seconds, unique_class, wait_until
from test_stored import add, after_commit, stored_data
from test_watch import create_ticket

pytestmark = pytest.mark.needs_nodes


def test_longer_keep_of_a_new_worker_applies_to_an_idle_key(bed, language):
    key = bed.key_of(unique_class("stored"))
    bed.import_keys(
        {"class": key.cls, "key": key.key, "state": {"lines": []}}
        | {"expires": (datetime.now(UTC) + timedelta(hours=1)).isoformat()}
    )

    def expires_after_the_workers_keep():
        stored = stored_data(bed, key)
        return to_seconds(stored["expires"]) == after_commit(stored, timedelta(days=30))

    assert not expires_after_the_workers_keep()
    with bed.worker(language, key.cls):
        wait_until(expires_after_the_workers_keep, "the key has the keep of the worker's class")
    assert expires_after_the_workers_keep()


def test_deletion_ends_the_older_tickets_of_its_key(bed, language, one_caller):
    bed.shared_worker(language, "stored")
    key = bed.key_of(f"stored{language}")
    older = create_ticket(one_caller, key, "ada", "run")
    assert bed.post_with_ticket(older, key, "run", add("a")) == 200
    assert bed.delete(key) is None
    newer = create_ticket(one_caller, key, "ada", "run")
    assert bed.post_with_ticket(newer, key, "run", add("b")) == 200
    assert bed.post_with_ticket(older, key, "run", add("c")) == 401

"""The worker for the driver in tests/hatchet/driver. It registers the workflows that its settings offer."""

from declare import SETTINGS, hatchet, recorder, workflows
from reports import watch_reports

# The SDK sends its reports from a second process, which imports this file again.
if __name__ == "__mp_main__":
    watch_reports(recorder)

if __name__ == "__main__":
    offered = [workflows[name] for name in SETTINGS["offers"]]
    hatchet.worker(SETTINGS["name"], slots=SETTINGS["slots"], workflows=offered).start()

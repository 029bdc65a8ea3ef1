package main

import (
	"fmt"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cmd/limpet/internal/output"
)

// showClassKeyPage prints the key of a class: its worker, its ports, its state, lists and timers, and its calls.
func (c *client) showClassKeyPage(p *keyPage) error {
	k := p.GetInUse().GetKey()
	c.printField("key", output.Key(p.usage().GetKey().GetName()))
	switch {
	case k.GetWorker() != "":
		style, worker := c.tableStyle(), k.GetWorker()
		if style.IsFitted() {
			worker = output.ShortID(worker)
		}
		c.printField("worker", fmt.Sprintf("%s (%s, %s), for %s", orDash(k.GetWorkerName()), worker, k.GetWorkerStatus(), formatAge(k.GetSinceMs())))
		c.printField("instance", describeInstance(k))
		c.printField("leaves", describeLeaving(p, "call"))
		c.showStuckKey(k)
		if style.Wide || !p.GetIsStoredClass() { // the class may use a store of its own, which checks the fence
			c.printField("saved", describeSaving(p))
			c.printField("fence", fmt.Sprint(k.GetFence()))
		}
	case k != nil:
		c.printField("instance", "not in memory; waiting for a worker")
	case p.exists():
		c.printField("instance", "not in memory; its next "+p.nounForUse()+" loads it")
	default:
		c.printField("instance", "not in memory; its next "+p.nounForUse()+" creates it")
	}
	c.showDeparture(p.GetLeft())
	c.printField("calls", countUnfinishedRuns(p))
	c.showClassFields(p)
	for _, show := range []func(*keyPage) error{c.showKeyPorts, c.showStoredKey, c.showUnfinishedRuns, c.showFinishedRuns} {
		if err := show(p); err != nil {
			return err
		}
	}
	return c.showKeyEvents(p.GetLatestEvents())
}

// describeInstance returns the state of a key that a worker holds, as in "in memory, idle for 3m".
func describeInstance(k *limpetv1.StickyKeyInfo) string {
	switch {
	case k.GetClosingReason() != "":
		return "leaving memory (" + k.GetClosingReason() + ")"
	case k.GetWorkerLost():
		return "its worker is away"
	case !k.GetWarm():
		return k.GetState() + "; no call has completed on this worker yet"
	case k.GetIdleSeconds() > 0:
		return "in memory, idle for " + formatSeconds(k.GetIdleSeconds())
	}
	return "in memory, " + k.GetState()
}

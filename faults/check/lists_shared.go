package check

import "github.com/limpet-dev/limpet/faults/history"

// The anomalies of the instances that have answered calls. [Lists] returns them too.
const (
	// SecondWorker means that a call has run on a worker that didn't have its key.
	SecondWorker = "second worker"
	// UnreadyInstance means that a shared call has run on an instance that was loading or closed.
	UnreadyInstance = "unready instance"
)

// checkSharedCall checks what a shared call has seen on its instance. The checks of all other calls apply too, as to a read.
func (k *keyLists) checkSharedCall(c history.ListCall) {
	for _, phase := range c.Phases {
		if phase != history.PhaseOpen {
			k.add(UnreadyInstance, c, "the instance of %s was %q during the call", c.Process, phase)
			break
		}
	}
	// Without this evidence, the call would only seem to have come after a call that completes later.
	for _, value := range c.List {
		if value == c.Running && k.isNew(Uncommitted, value) {
			k.add(Uncommitted, c, "%d was visible while its method was still running", value)
		}
	}
}

// checkProcesses checks that each fence belongs to one worker process, and that no call has met a lower fence than a call that
// had ended before. So a second worker shows, whether it has no fence, the fence of the key's worker, or one of its own.
func (k *keyLists) checkProcesses() {
	owners := map[int64]string{}
	for i, c := range k.completed {
		if c.Process == "" {
			continue
		}
		if owners[c.Fence] == "" {
			owners[c.Fence] = c.Process
		}
		if c.Fence == 0 || owners[c.Fence] != c.Process {
			k.add(SecondWorker, c, "%s has answered with the fence %d, which must belong only to %s and not be 0", c.Process, c.Fence, owners[c.Fence])
			return
		}
		for _, earlier := range k.completed[:i] {
			if earlier.Ended < c.Began && earlier.Fence > c.Fence {
				k.add(SecondWorker, c, "%s has answered with the fence %d, after %s with %d", c.Process, c.Fence, earlier.Process, earlier.Fence)
				return
			}
		}
	}
}

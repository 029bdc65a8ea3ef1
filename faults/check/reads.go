package check

import "github.com/limpet-dev/limpet/faults/history"

// Reads checks that clients can read existing runs. If any client knew that a run exists before a read of this run
// began, the read must find it, no matter which node answers. This doesn't cover reads that find a run before its
// trigger. The stricter check is in faults/sim/linearizable.go.
func Reads(h history.History) []Violation {
	f := violationList{invariant: "reads"}
	known := map[string]history.Event{} // run -> the first answer that contained it
	asked := map[string]history.Event{} // read -> an answer from before the read which shows that the run exists
	for _, e := range h {
		switch {
		case e.Kind == history.Invoke && e.Op == history.OpRead:
			if told, ok := known[e.Run]; ok {
				asked[e.Call] = told
			}
		case e.Kind == history.OK && e.Op == history.OpRead && e.Status == "":
			if told, ok := asked[e.Call]; ok {
				f.add(e, "%s did not find run %s, of which %s was told at %v", e.Client, e.Run, told.Client, told.At)
			}
		case e.Kind == history.OK && (e.Op == history.OpTrigger || e.Op == history.OpRead):
			if _, ok := known[e.Run]; !ok {
				known[e.Run] = e
			}
		}
	}
	return f.list
}

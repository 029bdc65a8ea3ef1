package check

import "github.com/limpet-dev/limpet/faults/history"

// KeptKeys checks invariant I41: no key is evicted from a worker whose class never evicts.
func KeptKeys(h history.History) []Violation {
	f := violationList{invariant: "I41"}
	neverEvicts := map[string]bool{} // by worker
	for _, e := range h {
		switch e.Kind {
		case history.ClassDeclared:
			neverEvicts[e.Worker] = e.Class.NeverEvicts
		case history.KeyClosing, history.KeyUnbound:
			if e.Cause == history.KeyEvicted && neverEvicts[e.Worker] {
				f.add(e, "key %s was evicted from worker %s, whose class never evicts", e.Key, e.Worker)
			}
		}
	}
	return f.list
}

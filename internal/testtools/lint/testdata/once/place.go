// Package once contains calls that only some files can make.
package once

func place(w worker, b backend, no refusal) {
	_ = w.HasAction("x")
	_, _ = b.ProposeWithin(nil)
	_ = b.Barrier(nil)
	_, _ = uuid.NewV7()
	_, _ = no.Sentence()
}

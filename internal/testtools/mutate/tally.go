package main

import (
	"fmt"
	"os"
	"path/filepath"
	"sync"
)

// outcome is the result for one change of the code: whether a test noticed it, or why not.
type outcome string

const (
	killed     outcome = "noticed"
	lived      outcome = "NOT NOTICED"
	missed     outcome = "NOT REACHED"
	equivalent outcome = "equivalent"
	untried    outcome = "not tried"
)

// tally counts the changes of the code by their outcome.
type tally struct{ killed, lived, missed, equivalent, untried int }

func (t *tally) count(v outcome) {
	switch v {
	case killed:
		t.killed++
	case lived:
		t.lived++
	case missed:
		t.missed++
	case equivalent:
		t.equivalent++
	case untried:
		t.untried++
	}
}

func (t *tally) add(o tally) {
	t.killed += o.killed
	t.lived += o.lived
	t.missed += o.missed
	t.equivalent += o.equivalent
	t.untried += o.untried
}

// efficacy returns the percentage of the reached changes that the tests noticed.
func (t *tally) efficacy() float64 { return percentage(t.killed, t.lived) }

func percentage(yes, no int) float64 {
	if yes+no == 0 {
		return 100
	}
	return 100 * float64(yes) / float64(yes+no)
}

func (t *tally) String(name string) string {
	reached := t.killed + t.lived + t.equivalent
	return fmt.Sprintf("%s: %.1f %% noticed of those reached, %.1f %% reached (%d noticed, %d not, %d not reached, %d equivalent, %d not tried)",
		name, t.efficacy(), percentage(reached, t.missed), t.killed, t.lived, t.missed, t.equivalent, t.untried)
}

// runParallel calls do for the numbers from 0 to n-1 in several goroutines.
func runParallel(workers, n int, do func(int)) {
	var group sync.WaitGroup
	turn := make(chan int)
	for range workers {
		group.Go(func() {
			for i := range turn {
				do(i)
			}
		})
	}
	for i := range n {
		turn <- i
	}
	close(turn)
	group.Wait()
}

// removeFailureFiles returns a function that removes testdata/rapid below dir, in which failed random tests store their input. If
// this directory exists already, the function does nothing.
func removeFailureFiles(dir string) func() {
	kept := filepath.Join(dir, "testdata", "rapid")
	if _, err := os.Stat(kept); err == nil {
		return func() {}
	}
	return func() {
		_ = os.RemoveAll(kept)
		_ = os.Remove(filepath.Dir(kept)) // fails if the directory contains other files
	}
}

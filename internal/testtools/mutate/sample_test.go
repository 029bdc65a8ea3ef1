package main

import (
	"fmt"
	"slices"
	"testing"
)

// drawFrom returns the names of the functions in a sample of 10 changes. The file has one change for each function.
func drawFrom(seed uint64, firstFunction, lastFunction int) (drawn []string) {
	targets := []target{{files: make([]source, 2)}}
	for n := firstFunction; n <= lastFunction; n++ {
		file := &targets[0].files[n%2]
		file.sites = append(file.sites, site{file: "a.go", line: n - firstFunction, fn: fmt.Sprint("f", n)})
	}
	drawSample(&options{sampleSize: 10, seed: seed}, targets)
	for _, s := range slices.Concat(targets[0].files[0].sites, targets[0].files[1].sites) {
		drawn = append(drawn, s.fn)
	}
	return drawn
}

func TestSampleStaysWhenOtherCodeChanges(t *testing.T) {
	before := drawFrom(1, 1, 1000)
	if len(before) != 10 {
		t.Fatalf("got the sample %v, want 10 changes", before)
	}
	if after := drawFrom(1, 0, 1000); !slices.Equal(before, after) {
		t.Errorf("got %v after a function was added at the top, want %v", after, before)
	}
	if other := drawFrom(2, 1, 1000); slices.Equal(before, other) {
		t.Errorf("got the same sample %v with another seed", other)
	}
}

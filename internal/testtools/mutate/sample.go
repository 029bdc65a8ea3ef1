package main

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"slices"
)

// drawSample selects a random sample of the changes, if the options contain its size. Each change gets a lottery number
// from its text and the seed, and the lowest numbers win. So the sample stays nearly the same when other code changes,
// and the results for two commits can be compared.
func drawSample(o *options, targets []target) {
	var files []*source
	var numbers []uint64 // one for each change, in the order of the files
	earlier := map[string]int{}
	for _, t := range targets {
		for i := range t.files {
			files = append(files, &t.files[i])
			for _, s := range t.files[i].sites {
				name := fmt.Sprintln(o.seed, s.file, s.fn, s.what, s.text)
				sum := sha256.Sum256(fmt.Append(nil, name, earlier[name]))
				earlier[name]++
				numbers = append(numbers, binary.BigEndian.Uint64(sum[:]))
			}
		}
	}
	if o.sampleSize <= 0 || o.sampleSize >= len(numbers) {
		return
	}
	highest := slices.Sorted(slices.Values(numbers))[o.sampleSize-1]
	for _, file := range files {
		var chosen []site
		for i, s := range file.sites {
			if numbers[i] <= highest {
				chosen = append(chosen, s)
			}
		}
		numbers, file.sites = numbers[len(file.sites):], chosen
	}
}

package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// insertion is a text that is inserted into a file.
type insertion struct {
	at    int
	close bool // the text ends a change, instead of starting it
	size  int  // length of the changed node
	order int
	text  string
}

// rewrite returns the source with all changes. Each change has a condition with its number. The
// changes of larger nodes enclose the changes of smaller ones.
func rewrite(source []byte, sites []site) []byte {
	edits := make([]insertion, 0, 2*len(sites))
	for i, s := range sites {
		size := s.to - s.from
		edits = append(edits,
			insertion{at: s.from, size: size, order: i, text: strings.ReplaceAll(s.before, idPlaceholder, strconv.Itoa(s.id))},
			insertion{at: s.to, close: true, size: size, order: i, text: s.after})
	}
	slices.SortFunc(edits, func(a, b insertion) int {
		if a.at != b.at {
			return cmp.Compare(a.at, b.at)
		}
		if a.close != b.close { // changes that end here must end before others begin
			if a.close {
				return -1
			}
			return 1
		}
		if a.close {
			return cmp.Or(cmp.Compare(a.size, b.size), cmp.Compare(b.order, a.order))
		}
		return cmp.Or(cmp.Compare(b.size, a.size), cmp.Compare(a.order, b.order))
	})
	out, last := make([]byte, 0, 2*len(source)), 0
	for _, e := range edits {
		out = append(out, source[last:e.at]...)
		out = append(out, e.text...)
		last = e.at
	}
	return append(out, source[last:]...)
}

// gateSource is the content of a file that is added to each changed package. The variable MUTANT contains
// the number of the active change. If MUTANTS_REACHED is set, the numbers of reached changes are
// written to that file.
const gateSource = `package %s

import (
	"fmt"
	"os"
	"strconv"
	"sync"
)

var mutatedNumber, mutatedReached = mutatedStart()

var mutatedSeen [%d]bool

var mutatedLock sync.Mutex

func mutatedStart() (int, *os.File) {
	number, err := strconv.Atoi(os.Getenv("MUTANT"))
	if err != nil {
		number = -1
	}
	var file *os.File
	if name := os.Getenv("MUTANTS_REACHED"); name != "" {
		file, _ = os.OpenFile(name, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600)
	}
	return number, file
}

func mutated(n int) bool {
	if mutatedReached != nil && !mutatedSeen[n] {
		mutatedLock.Lock()
		defer mutatedLock.Unlock()
		if !mutatedSeen[n] {
			mutatedSeen[n] = true
			fmt.Fprintln(mutatedReached, n)
		}
	}
	return n == mutatedNumber
}

func mutatedValue[T any](n int, other, value T) T {
	if mutated(n) {
		return other
	}
	return value
}

var _ = mutatedValue[int]
`

// overlay writes the changed files to dir, and a file for the option -overlay of the compiler. It
// returns the name of that file.
func overlay(dir string, targets []target, total int) (string, error) {
	replace := map[string]string{}
	write := func(name string, content []byte) error {
		path := filepath.Join(dir, fmt.Sprintf("%d.go", len(replace)))
		replace[name] = path
		return os.WriteFile(path, content, 0o600)
	}
	for _, t := range targets {
		touched := false
		for _, f := range t.files {
			if len(f.sites) == 0 {
				continue
			}
			touched = true
			if err := write(f.name, rewrite(f.source, f.sites)); err != nil {
				return "", err
			}
		}
		if !touched {
			continue
		}
		if err := write(filepath.Join(t.dir, "mutated_gate.go"), fmt.Appendf(nil, gateSource, t.name, total)); err != nil {
			return "", err
		}
	}
	content, err := json.Marshal(map[string]any{"Replace": replace})
	if err != nil {
		return "", err
	}
	name := filepath.Join(dir, "overlay.json")
	return name, os.WriteFile(name, content, 0o600)
}

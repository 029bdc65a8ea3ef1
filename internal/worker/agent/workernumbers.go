package agent

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/limpet-dev/limpet/api/compat"
)

// workerNumbers records the number of each worker of the program, so that each worker gets the same identity after a
// restart. Workers with the same name are told apart by their marks, not by the order in which they register. The marks
// of a worker are its labels, actions and slots; see labelsActionsAndSlots.
type workerNumbers struct {
	// Seats contains one entry for each worker of the program. The entry of the worker that registered last is at the
	// end.
	Seats []workerNumber `json:"seats"`
	// replacedNumbers contains the entries that were replaced since the program started, because their number went to a
	// worker with other marks. They are needed to warn the user if the earlier worker registers after all.
	replacedNumbers []workerNumber
}

// workerNumber is the number of one worker, and the marks with which it registered: its labels, actions and slots.
// Workers with the same name have the numbers 1, 2 and so on.
type workerNumber struct {
	Name   string   `json:"name"`
	Number int      `json:"number"`
	Marks  []string `json:"marks"`
}

// maxWorkerNumbers limits how many workers the file with the numbers contains, because a program may use new worker
// names at every start.
const maxWorkerNumbers = 1000

// labelsActionsAndSlots returns the parts of a registration that are the same at every start: labels, actions and slots.
// The result is sorted.
func labelsActionsAndSlots(r *compat.WorkerRegisterRequest) []string {
	var marks []string
	for k, l := range r.GetLabels() {
		if !strings.HasPrefix(k, "limpet.") {
			marks = append(marks, "label "+k+"="+labelText(l))
		}
	}
	for _, a := range r.GetActions() {
		marks = append(marks, "action "+a)
	}
	for kind, n := range r.GetSlotConfig() {
		marks = append(marks, "slots "+kind+"="+strconv.Itoa(int(n)))
	}
	if r.Slots != nil {
		marks = append(marks, "slots="+strconv.Itoa(int(r.GetSlots())))
	}
	slices.Sort(marks)
	return slices.Compact(marks)
}

func labelText(l *compat.WorkerLabels) string {
	if l.IntValue != nil {
		return strconv.Itoa(int(l.GetIntValue()))
	}
	return strconv.Quote(l.GetStrValue())
}

// assign returns the number for a worker that registers. The marks are its labels, actions and slots. The parameter
// marksOfUsedNumbers contains the numbers that other workers with this name use now, with their marks. If the worker
// may get another number after a restart, note contains the reason for the log.
//
// A worker gets the number of the earlier worker with the same marks. If there is none, the marks have changed or the
// worker is new. It then gets the free number whose marks are most similar, or a new number. Marks that all numbers
// share don't count.
func (r *workerNumbers) assign(name string, marks []string, marksOfUsedNumbers map[int][]string) (number int, note string) {
	known := map[int][]string{}
	for _, s := range r.Seats {
		if s.Name == name {
			known[s.Number] = s.Marks
		}
	}
	for _, n := range slices.Sorted(maps.Keys(marksOfUsedNumbers)) {
		if slices.Equal(marksOfUsedNumbers[n], marks) {
			note = "has the same labels, actions and slots as " + strconv.Quote(numberedName(name, n))
		}
	}
	for _, s := range r.replacedNumbers {
		if _, inUse := marksOfUsedNumbers[s.Number]; inUse && s.Name == name && slices.Equal(s.Marks, marks) {
			note = "had the identity of " + strconv.Quote(numberedName(name, s.Number)) + ", which another worker uses now"
		}
	}
	var free []int
	for _, n := range slices.Sorted(maps.Keys(known)) {
		if _, inUse := marksOfUsedNumbers[n]; !inUse {
			free = append(free, n)
		}
	}
	number = mostSimilarNumber(free, known, marks)
	for n := 1; number == 0; n++ {
		_, inUse := marksOfUsedNumbers[n]
		if _, had := known[n]; !inUse && !had {
			number = n
		}
	}
	if old, had := known[number]; had && !slices.Equal(old, marks) {
		r.replacedNumbers = append(r.replacedNumbers, workerNumber{name, number, old})
	}
	r.moveToEnd(workerNumber{name, number, marks})
	return number, note
}

// mostSimilarNumber returns the free number whose earlier worker is most similar to a new worker, or 0 if the new
// worker needs a number of its own. It compares the marks of the workers: their labels, actions and slots. If all
// earlier workers had the same marks, it returns any free number. The parameter known contains the marks of all earlier
// workers by number.
func mostSimilarNumber(free []int, known map[int][]string, marks []string) int {
	most, best := 0, 0
	for _, n := range free {
		if slices.Equal(known[n], marks) {
			return n
		}
		shared := 0
		for _, m := range known[n] {
			if slices.Contains(marks, m) && !isSharedByAllWorkers(known, m) {
				shared++
			}
		}
		if shared > most {
			most, best = shared, n
		}
	}
	if best == 0 && len(free) > 0 && haveEqualRegistrations(known) {
		return free[0]
	}
	return best
}

func isSharedByAllWorkers(known map[int][]string, mark string) bool {
	for _, marks := range known {
		if !slices.Contains(marks, mark) {
			return false
		}
	}
	return true
}

// haveEqualRegistrations reports whether all workers in known have the same labels, actions and slots.
func haveEqualRegistrations(known map[int][]string) bool {
	var first []string
	for _, marks := range known {
		if first == nil {
			first = marks
		}
		if !slices.Equal(first, marks) {
			return false
		}
	}
	return true
}

// moveToEnd moves the entry of a worker to the end of the list, or adds it there.
func (r *workerNumbers) moveToEnd(s workerNumber) {
	r.Seats = append(slices.DeleteFunc(r.Seats, func(o workerNumber) bool { return o.Name == s.Name && o.Number == s.Number }), s)
	r.Seats = r.Seats[max(0, len(r.Seats)-maxWorkerNumbers):]
}

// numberedName returns the name of a worker in messages and in the cluster, as in "gpu" or "gpu#2".
func numberedName(name string, number int) string {
	if number == 1 {
		return name
	}
	return name + "#" + strconv.Itoa(number)
}

// readWorkerNumbers reads the numbers of the workers. It ignores a file that is incomplete because of a crash. Workers
// with the same name then get their numbers in the order in which they register.
func (p *dataDir) readWorkerNumbers() error {
	raw, err := os.ReadFile(p.filePath("workers"))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("read the identities of the workers: %w", err)
	}
	if json.Unmarshal(raw, &p.workerNumbers) != nil {
		p.workerNumbers = workerNumbers{}
	}
	return nil
}

// assignWorkerNumber assigns a number to a worker, and saves it for the next start.
func (p *dataDir) assignWorkerNumber(name string, marks []string, taken map[int][]string) (number int, note string, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	number, note = p.workerNumbers.assign(name, marks, taken)
	raw, err := json.Marshal(p.workerNumbers)
	if err != nil {
		return number, note, fmt.Errorf("write the identities of the workers: %w", err)
	}
	return number, note, p.write("workers", raw)
}

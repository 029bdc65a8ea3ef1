package agent

import (
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/limpet-dev/limpet/api/compat"
)

// registerWorkers registers workers in the given order. It returns their numbers, and the reasons why these may change
// after a restart.
func registerWorkers(t *testing.T, p *dataDir, incarnation string, order ...string) (numbers []int, notes string) {
	t.Helper()
	if err := p.recordStart(incarnation); err != nil {
		t.Fatal(err)
	}
	taken := map[int][]string{}
	for _, marks := range order {
		m := strings.Fields(marks)
		n, note, err := p.assignWorkerNumber("gpu", m, taken)
		if err != nil {
			t.Fatal(err)
		}
		if _, twice := taken[n]; twice {
			t.Errorf("%q got number %d, which is in use", marks, n)
		}
		taken[n] = m
		numbers, notes = append(numbers, n), notes+note
	}
	return numbers, notes
}

// Two workers with the name "gpu" must keep their identities after a restart, in whatever order they register.
// Otherwise, each could get the runs of the other.
func TestWorkersWithSameNameKeepIdentities(t *testing.T) {
	dir := t.TempDir()
	cards := []string{"action=a card=0", "action=a card=1", "action=a card=2"}
	p := openTestDir(t, dir, "box")
	registerWorkers(t, p, "life-0", cards...)
	for i := range 20 {
		if err := p.close(); err != nil {
			t.Fatal(err)
		}
		p = openTestDir(t, dir, "box")
		order := slices.Clone(cards)
		rand.Shuffle(len(order), func(i, j int) { order[i], order[j] = order[j], order[i] })
		numbers, notes := registerWorkers(t, p, "life-"+strconv.Itoa(i+1), order...)
		for j, card := range order {
			if want := slices.Index(cards, card) + 1; numbers[j] != want || notes != "" {
				t.Fatalf("restart %d: workers in the order %q got the numbers %v and the notes %q, want the numbers of the first start and no notes", i+1, order, numbers, notes)
			}
		}
	}
	_ = p.close()
}

func TestNumbersFollowMarks(t *testing.T) {
	for _, c := range []struct {
		name          string
		before, after []string
		want          []int
		note          string
	}{
		{"one, with another action", []string{"a"}, []string{"a b"}, []int{1}, ""},
		{"one, with nothing in common", []string{"version=1"}, []string{"version=2"}, []int{1}, ""},
		{"two, with another action each", []string{"a card=0", "a card=1"}, []string{"a b card=1", "a b card=0"}, []int{2, 1}, ""},
		{"a third before the two", []string{"a card=0", "a card=1"}, []string{"a card=2", "a card=1", "a card=0"}, []int{3, 2, 1}, ""},
		{"only the second", []string{"a card=0", "a card=1"}, []string{"a card=1"}, []int{2}, ""},
		{"two that are alike", []string{"a", "a"}, []string{"a", "a"}, []int{1, 2}, `has the same labels, actions and slots as "gpu"`},
		{"two that are alike, with another action", []string{"a", "a"}, []string{"b"}, []int{1}, ""},
		{"a second before the first", []string{"a card=0"}, []string{"a card=1", "a card=0"}, []int{1, 2}, `had the identity of "gpu", which another worker uses now`},
		{"without any marks", []string{""}, []string{"", ""}, []int{1, 2}, "has the same"},
	} {
		t.Run(c.name, func(t *testing.T) {
			p := openTestDir(t, t.TempDir(), "box")
			defer func() { _ = p.close() }()
			registerWorkers(t, p, "life-1", c.before...)
			numbers, notes := registerWorkers(t, p, "life-2", c.after...)
			if !slices.Equal(numbers, c.want) || (notes == "") != (c.note == "") || !strings.Contains(notes, c.note) {
				t.Errorf("got the numbers %v, want %v; the notes are %q", numbers, c.want, notes)
			}
			// The labels, actions and slots of each worker are saved now, so the numbers must stay the same.
			numbers, notes = registerWorkers(t, p, "life-3", c.after...)
			if !slices.Equal(numbers, c.want) || notes != "" && !strings.HasPrefix(notes, "has the same") {
				t.Errorf("at the next start, got the numbers %v, want %v; the notes are %q", numbers, c.want, notes)
			}
		})
	}
}

// The numbers of workers with different names must not depend on each other.
func TestNumbersAreSeparateForEachName(t *testing.T) {
	r := &workerNumbers{}
	taken := map[int][]string{}
	for want, card := range []string{"card=0", "card=1", "card=2"} {
		n, _ := r.assign("gpu", []string{card}, taken)
		if taken[n] = []string{card}; n != want+1 {
			t.Errorf("worker %d got number %d", want+1, n)
		}
	}
	if n, note := r.assign("cpu", []string{"card=2"}, nil); n != 1 || note != "" {
		t.Errorf("the first worker with another name got number %d and the note %q, want number 1 and no note", n, note)
	}
	if n, note := r.assign("gpu", []string{"card=2"}, nil); n != 3 || note != "" {
		t.Errorf("the third worker with the first name got number %d and the note %q, want number 3 and no note", n, note)
	}
	r = &workerNumbers{}
	r.assign("gpu", []string{"card=0"}, nil)
	r.assign("gpu", []string{"card=1"}, nil) // this worker has other marks, but gets the number of the previous worker
	r.assign("cpu", []string{"card=2"}, nil)
	if n, note := r.assign("cpu", []string{"card=0"}, map[int][]string{1: {"card=2"}}); n != 2 || note != "" {
		t.Errorf("a worker got number %d and a note about a worker with another name: %q, want number 2 and no note", n, note)
	}
}

func TestRegistrationMarks(t *testing.T) {
	a := &compat.WorkerRegisterRequest{
		WorkerName: "gpu", Actions: []string{"w:b", "w:a"}, SlotConfig: map[string]int32{"default": 2},
		Labels: map[string]*compat.WorkerLabels{"card": {IntValue: new(int32)}, "zone": {StrValue: new("x")}, "limpet.generation": {StrValue: new("g1")}},
	}
	want := []string{"action w:a", "action w:b", "label card=0", `label zone="x"`, "slots default=2"}
	if got := labelsActionsAndSlots(a); !slices.Equal(got, want) {
		t.Errorf("the marks are %q, want %q", got, want)
	}
}

func TestSavedWorkerNumbersAreLimited(t *testing.T) {
	r := &workerNumbers{}
	r.assign("kept", []string{"a"}, nil)
	for i := range 2 * maxWorkerNumbers {
		r.assign("worker-"+strconv.Itoa(i), nil, nil)
		r.assign("kept", []string{"a"}, nil)
	}
	if len(r.Seats) != maxWorkerNumbers || r.Seats[maxWorkerNumbers-1].Name != "kept" {
		t.Errorf("%d worker numbers are saved, and the last one is %+v, want the maximum number, and the worker that registered last", len(r.Seats), r.Seats[len(r.Seats)-1])
	}
}

package keystate_test

import (
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/limpet-dev/limpet/client/internal/statejson"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

type cart struct {
	Counts  map[string]int
	Numbers []int
	Item    *item
}

// process contains the package variables of a program.
type process struct {
	starter cart
	cached  *item
}

func newItem() *item { return &item{Marks: map[string]int{"m": 1}, Tags: []int{1}} }

func newProcess() *process {
	return &process{starter: cart{map[string]int{"c": 1}, append(make([]int, 0, 8), 1, 2), newItem()}}
}

func (p *process) cachedItem() *item {
	if p.cached == nil {
		p.cached = newItem()
	}
	return p.cached
}

// sharedFields reports for each object of a state whether it is also an object of the process.
func (p *process) sharedFields(s *cart) (isShared []bool) {
	addresses := func(values ...any) (list []uintptr) {
		for _, value := range values {
			list = append(list, reflect.ValueOf(value).Pointer())
		}
		return list
	}
	g, own := p.starter, addresses(s.Counts, s.Numbers, s.Item, map[string]int(nil), []int(nil))
	if s.Item != nil {
		own = addresses(s.Counts, s.Numbers, s.Item, s.Item.Marks, s.Item.Tags)
	}
	for _, address := range own {
		isShared = append(isShared, address != 0 && slices.Contains(addresses(g.Counts, g.Numbers, g.Numbers[1:], g.Item, g.Item.Marks, g.Item.Tags, p.cached), address))
	}
	return isShared
}

// action is a statement of a generated method. n identifies the key.
type action struct {
	// takes is true if the state gets an object of the process, and copies if it gets a copy of one.
	takes, copies bool
	run           func(s *cart, p *process, n int)
}

// assignments contains the ways to assign each field of a cart.
var assignments = [][]action{{
	{copies: true, run: func(s *cart, p *process, _ int) { s.Counts = maps.Clone(p.starter.Counts) }},
	{takes: true, run: func(s *cart, p *process, _ int) { s.Counts = p.starter.Counts }},
	{takes: true, run: func(s *cart, p *process, _ int) { s.Counts = p.starter.Item.Marks }},
}, {
	{run: func(s *cart, _ *process, n int) { s.Numbers = append(s.Numbers, n) }},
	{copies: true, run: func(s *cart, p *process, _ int) { s.Numbers = slices.Clone(p.starter.Numbers) }},
	{takes: true, run: func(s *cart, p *process, _ int) { s.Numbers = p.starter.Numbers[1:] }},
	{takes: true, run: func(s *cart, p *process, n int) { s.Numbers = append(p.starter.Numbers, n) }},
	{takes: true, run: func(s *cart, p *process, _ int) { s.Numbers = p.starter.Item.Tags }},
}, {
	{copies: true, run: func(s *cart, p *process, _ int) {
		s.Item = &item{p.starter.Item.N, maps.Clone(p.starter.Item.Marks), slices.Clone(p.starter.Item.Tags)}
	}},
	{takes: true, copies: true, run: func(s *cart, p *process, _ int) { s.Item = new(*p.starter.Item) }},
	{takes: true, run: func(s *cart, p *process, _ int) { s.Item = p.starter.Item }},
	{takes: true, run: func(s *cart, p *process, _ int) { s.Item = p.cachedItem() }},
}}

var changes = []action{
	{run: func(s *cart, _ *process, n int) { s.Counts[fmt.Sprint(n)]++ }},
	{run: func(s *cart, _ *process, n int) { s.Numbers[len(s.Numbers)/2] += n }},
	{run: func(s *cart, _ *process, n int) { s.Item.N += n }},
	{run: func(s *cart, _ *process, n int) { s.Item.Marks[fmt.Sprint(n)]++ }},
	{run: func(s *cart, _ *process, n int) { s.Item.Tags[0] += n }},
}

func drawMethod(r *rapid.T, onlyCopies bool) (method []action) {
	for _, ways := range assignments {
		if a := rapid.SampledFrom(ways).Draw(r, "assignment"); rapid.IntRange(0, 3).Draw(r, "assigns") == 0 && (!a.takes || !onlyCopies) {
			method = append(method, a)
		}
	}
	return append(method, rapid.SliceOfN(rapid.SampledFrom(changes), 0, 2).Draw(r, "changes")...)
}

// twins is a key in the process of all keys, and the same key in a process of its own.
type twins struct {
	together, alone    *key[cart]
	common, own        *process
	n                  int
	rest               []action
	isRunning          bool
	isTaking, hasTaken bool
}

// align evicts both keys if only one of them still has an object of its process. A method can't tell an eviction from a copy.
func (k *twins) align() {
	if !slices.Equal(k.common.sharedFields(&k.together.value), k.own.sharedFields(&k.alone.value)) {
		k.evict()
	}
}

func (k *twins) evict() {
	k.together.reload()
	k.alone.reload()
}

func (k *twins) runNextAction() {
	a := k.rest[0]
	if k.rest = k.rest[1:]; a.copies && !reflect.DeepEqual(k.common.starter, k.own.starter) {
		return
	}
	k.isTaking, k.hasTaken = k.isTaking || a.takes, k.hasTaken || a.takes
	a.run(&k.together.value, k.common, k.n)
	a.run(&k.alone.value, k.own, k.n)
}

// Each key stores the same state as in a process of its own, or its call is refused. The test leaves out these programs:
//
//   - A method copies a package variable after another key's method has changed it. The copy is a new object.
//   - A method takes a package variable, changes it, and replaces it before it returns. No state has had the object at a time at
//     which the library can read the state. So the generated methods assign each field at most once, before all changes.
//   - A key that has ever taken a package variable returns from a method, while another key's running method has taken one too.
//     Go can't read the state of a running method. The test lets such a call fail instead.
func TestKeysBehaveAsInProcessesOfTheirOwn(t *testing.T) {
	testkit.Check(t, func(r *rapid.T) {
		for range 10 {
			checkProgram(t, r)
		}
	})
}

func checkProgram(t *testing.T, r *rapid.T) {
	t.Helper()
	onlyCopies, common := rapid.IntRange(0, 3).Draw(r, "only copies") == 0, newProcess()
	stored := statejson.Fields{"Counts": "{}", "Numbers": "[0]", "Item": `{"N":0,"Marks":{},"Tags":[0]}`}
	var keys []*twins
	for _, n := range []int{10, 1000, 100_000} {
		keeps := rapid.Bool().Draw(r, "keeps references")
		keys = append(keys, &twins{together: loadFor[cart](t, stored, keeps), alone: loadFor[cart](t, stored, keeps), common: common, own: newProcess(), n: n})
	}
	k := keys[0]
	for range 120 {
		if rapid.IntRange(0, 2).Draw(r, "switches") == 0 {
			k = rapid.SampledFrom(keys).Draw(r, "key")
		}
		switch {
		case !k.isRunning:
			if rapid.IntRange(0, 7).Draw(r, "evicts") == 7 {
				k.evict()
			}
			k.together.begin()
			k.alone.begin()
			k.align()
			k.isRunning, k.rest = true, drawMethod(r, onlyCopies)
		case len(k.rest) > 0:
			k.runNextAction()
		default:
			k.isRunning, k.isTaking = false, false
			failure := rapid.SampledFrom([]error{nil, nil, nil, errMethod}).Draw(r, "failure")
			if k.hasTaken && slices.ContainsFunc(keys, func(other *twins) bool { return other.isTaking }) {
				failure = errMethod
			}
			err := k.together.end(failure)
			if onlyCopies && !errors.Is(err, failure) {
				r.Fatalf("a program that assigns only deep copies is refused: %v", err)
			}
			if errAlone := k.alone.end(err); !errors.Is(errAlone, err) || !maps.Equal(k.together.fields, k.alone.fields) {
				r.Fatalf("the key has stored %v, but alone %v (errors: %v, %v)", k.together.fields, k.alone.fields, err, errAlone)
			}
			k.align()
		}
	}
}

package keystate_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math"
	"math/big"
	"net/netip"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"
	"weak"

	"pgregory.net/rapid"

	"github.com/limpet-dev/limpet/client/internal/keystate"
	"github.com/limpet-dev/limpet/client/internal/keystate/objects"
	"github.com/limpet-dev/limpet/client/internal/statejson"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

var errMethod = errors.New("the method has failed")

// begin prepares a call as a worker does, and returns the key.
func (k *key[S]) begin() *key[S] {
	change, err := k.DiscardStrayChange()
	if err != nil {
		k.reload()
	} else if change.IsRollback {
		k.rollbacks++
	}
	return k
}

// end commits a call, or rolls it back if the method has failed or its state is refused.
func (k *key[S]) end(failure error) error {
	if failure == nil {
		commit, err := k.EndCall()
		for _, c := range commit.GetChanges() {
			k.fields.Apply(c)
		}
		k.Adopt(commit.GetVersion())
		failure = err
	}
	if failure != nil && k.RollBack() != nil {
		k.reload()
	}
	return failure
}

func (k *key[S]) call(method func(*S)) error {
	method(&k.begin().value)
	return k.end(nil)
}

func (k *key[S]) mustCall(method func(*S)) {
	k.tb.Helper()
	if err := k.call(method); err != nil {
		k.tb.Fatal(err)
	}
}

func (k *key[S]) wantField(name, want string) {
	k.tb.Helper()
	if got := k.fields[name]; got != want {
		k.tb.Errorf("%s is stored as %s, want %s", name, got, want)
	}
}

type item struct {
	N     int
	Marks map[string]int
	Tags  []int
}

type shop struct {
	Backup, Counts  map[string]int
	Recent, Numbers []int
	Current         *item
	Inline          item
	Values          []item
	Items           []*item
	ByName          map[string]item
	Loose           any
	Ratio           float64
	At              time.Time
	Raw             json.RawMessage
	Big, Bigger     *big.Int
}

// wantRefusal expects an error that begins with a path, and contains some texts.
func wantRefusal(t *testing.T, err error, path string, texts ...string) {
	t.Helper()
	if err == nil || !strings.HasPrefix(err.Error(), path) || slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(err.Error(), text) }) {
		t.Errorf("got the error %v, want one about %q with %q", err, path, texts)
	}
}

// forBothKinds runs a test for instances that get copies of assigned objects, and for instances that keep these objects.
func forBothKinds(t *testing.T, test func(t *testing.T, mayKeepReferences bool)) {
	t.Helper()
	t.Run("copies", func(t *testing.T) { test(t, false) })
	t.Run("keeps references", func(t *testing.T) { test(t, true) })
}

func count(name string) func(*shop) { return func(s *shop) { s.Counts[name]++ } }

func TestKeysThatTakeOneMap(t *testing.T) {
	type keys struct {
		*testing.T

		ann, bob *key[shop]
		starter  map[string]int
		take     func(*shop)
	}
	refuseBob := func(k keys) {
		err := k.bob.call(func(s *shop) { k.take(s); s.Counts["b"]++ })
		if wantRefusal(k.T, err, "state.Counts ", "another key", "maps.Clone(value)"); err != nil && strings.Contains(err.Error(), k.ann.name) {
			k.Errorf("the error names the other key: %v", err)
		}
	}
	for name, test := range map[string]func(keys){
		"nobody changes it": func(k keys) {
			k.ann.mustCall(k.take)
			wantRefusal(k.T, k.bob.call(k.take), "state.Counts ")
		},
		"it equals the former value": func(k keys) {
			clear(k.starter)
			k.ann.mustCall(k.take)
			wantRefusal(k.T, k.bob.call(k.take), "state.Counts ")
		},
		"the first key goes on after the second key's change": func(k keys) {
			k.ann.mustCall(k.take)
			refuseBob(k)
			k.ann.mustCall(count("a"))
			if k.ann.wantField("Counts", `{"a":1,"c":1}`); (k.ann.rollbacks == 1) != k.ann.mayKeepReferences {
				k.Errorf("got %d rollbacks", k.ann.rollbacks)
			}
		},
		"the first key takes it again": func(k keys) {
			k.ann.mustCall(k.take)
			k.ann.reload()
			k.ann.mustCall(k.take)
			refuseBob(k)
			wantRefusal(k.T, k.ann.call(k.take), "state.Counts ")
		},
		"the first key has left": func(k keys) {
			k.ann.mustCall(k.take)
			k.ann.reload()
			runtime.GC()
			refuseBob(k)
		},
		"the first key's call has failed": func(k keys) {
			k.take(&k.ann.begin().value)
			k.ann.value.Ratio = math.NaN()
			wantRefusal(k.T, k.ann.end(nil), "state.Ratio ")
			refuseBob(k)
		},
		"the first key was destroyed": func(k keys) {
			k.ann.mustCall(func(s *shop) { k.take(s); _ = k.ann.Destroy() })
			refuseBob(k)
		},
		"the second key is destroyed": func(k keys) {
			k.ann.mustCall(k.take)
			wantRefusal(k.T, k.bob.call(func(s *shop) { k.take(s); _ = k.bob.Destroy() }), "state.Counts ")
			k.bob.mustCall(count("b"))
		},
		"the first key's stray change has taken it": func(k keys) {
			k.take(&k.ann.value)
			k.ann.mustCall(count("a"))
			k.ann.wantField("Counts", `{"a":1}`)
			refuseBob(k)
		},
		"Load takes it": func(k keys) {
			clear(k.starter)
			k.ann.mustCall(k.take)
			k.take(&k.bob.value)
			wantRefusal(k.T, k.bob.ClaimAfterLoad(), "state.Counts ")
		},
		"the second key takes it during a call that copies it": func(k keys) {
			k.ann.mustCall(k.take)
			if err := k.ann.call(func(s *shop) { refuseBob(k); s.Counts = maps.Clone(s.Counts) }); k.ann.mayKeepReferences {
				wantRefusal(k.T, err, "state ", "another key")
			}
			k.ann.mustCall(count("a"))
			k.ann.wantField("Counts", `{"a":1,"c":1}`)
		},
		"two running calls take it": func(k keys) {
			k.take(&k.bob.begin().value)
			k.ann.mustCall(k.take)
			wantRefusal(k.T, k.bob.end(nil), "state.Counts ")
		},
		"a rollback doesn't write into it": func(k keys) {
			k.ann.mustCall(k.take)
			k.ann.begin()
			k.starter["p"] = 1
			_ = k.ann.end(errMethod)
			k.ann.mustCall(count("a"))
			if k.ann.wantField("Counts", `{"a":1,"c":1}`); fmt.Sprint(k.starter) != "map[c:1 p:1]" {
				k.Errorf("the map is %v", k.starter)
			}
		},
		"the program changes it between calls": func(k keys) {
			k.ann.mustCall(k.take)
			k.starter["p"] = 1
			k.ann.mustCall(count("a"))
			if k.ann.wantField("Counts", `{"a":1,"c":1}`); fmt.Sprint(k.starter) != "map[c:1 p:1]" {
				k.Errorf("the map is %v", k.starter)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			forBothKinds(t, func(t *testing.T, mayKeepReferences bool) {
				t.Helper()
				starter := map[string]int{"c": 1}
				test(keys{t, loadFor[shop](t, nil, mayKeepReferences), loadFor[shop](t, nil, mayKeepReferences), starter, func(s *shop) { s.Counts = starter }})
			})
		})
	}
}

// staticItems isn't on the heap. Each run of the test takes other items, because their records last as long as the process.
var (
	staticItems     [1000]item
	staticItemsLeft = staticItems[:]
)

func TestObjectsThatTwoKeysCannotHave(t *testing.T) {
	type globals struct {
		numbers, empty []int
		values         []item
		static         *item
		marks          map[string]int
		loose          map[string]any
		big            *big.Int
	}
	for name, test := range map[string]struct {
		first, second func(*shop, *globals)
		path, cure    string
	}{
		"spare capacity":         {first: func(s *shop, g *globals) { s.Numbers = append(g.empty, 1) }, path: "Numbers", cure: "slices.Clone(value)"},
		"only spare capacity":    {first: func(s *shop, g *globals) { s.Numbers = g.empty }, path: "Numbers"},
		"a variable in no heap":  {first: func(s *shop, g *globals) { s.Current = g.static }, path: "Current", cure: "new(*value), with copies"},
		"a map in a new item":    {first: func(s *shop, g *globals) { s.Items = []*item{{}, {Marks: g.marks}} }, path: "Items.1.Marks"},
		"a slice in a new map":   {first: func(s *shop, g *globals) { s.ByName["a"] = item{Tags: g.numbers} }, path: "ByName.a.Tags"},
		"a shallow copy":         {first: func(s *shop, g *globals) { s.Loose = maps.Clone(g.loose) }, path: "Loose.list"},
		"the digits of a number": {first: func(s *shop, g *globals) { s.Big = new(*g.big) }, path: "Big", cure: "unexported"},
		"overlapping parts": {
			func(s *shop, g *globals) { s.Numbers = g.numbers[:2:2] }, func(s *shop, g *globals) { s.Recent = g.numbers[1:] }, "Recent", "",
		},
		"a pointer into an array": {
			func(s *shop, g *globals) { s.Values = g.values }, func(s *shop, g *globals) { s.Current = &g.values[1] }, "Current", "",
		},
		"an array around a pointer": {
			func(s *shop, g *globals) { s.Current = &g.values[1] }, func(s *shop, g *globals) { s.Values = g.values }, "Values", "",
		},
		"a decoded map": {
			func(s *shop, g *globals) { g.marks = s.Counts }, func(s *shop, g *globals) { s.Backup = g.marks }, "Backup", "",
		},
		"a pointer into the first key's state": {
			func(s *shop, g *globals) { g.static = &s.Inline }, func(s *shop, g *globals) { s.Current = g.static }, "Current", "",
		},
	} {
		t.Run(name, func(t *testing.T) {
			forBothKinds(t, func(t *testing.T, mayKeepReferences bool) {
				t.Helper()
				g := &globals{
					numbers: []int{1, 2, 3}, empty: make([]int, 0, 4), values: make([]item, 2), static: &staticItemsLeft[0], marks: map[string]int{},
					loose: map[string]any{"list": []any{true}}, big: new(big.Int).Lsh(big.NewInt(1), 80),
				}
				staticItemsLeft = staticItemsLeft[1:]
				ann, bob, second := loadFor[shop](t, nil, mayKeepReferences), loadFor[shop](t, nil, mayKeepReferences), test.second
				if second == nil {
					second = test.first
				}
				ann.mustCall(func(s *shop) { test.first(s, g) })
				wantRefusal(t, bob.call(func(s *shop) { second(s, g) }), "state."+test.path+" ", test.cure)
				bob.mustCall(count("b"))
			})
		})
	}
}

func TestValuesThatKeysCanShare(t *testing.T) {
	type state struct {
		Text          string
		Empty, Other  []int
		Part          []int
		Unit, Again   *struct{}
		At            time.Time
		Address, Peer netip.Addr
	}
	numbers, empty, unit, at, address := []int{1, 2}, []int{}, &struct{}{}, time.Unix(0, 0).In(time.FixedZone("", 60)), netip.MustParseAddr("fe80::1%eth0")
	for i := range numbers {
		k := load[state](t, nil)
		k.mustCall(func(s *state) {
			*s = state{"a", empty, empty, numbers[i : i+1 : i+1], unit, unit, at, address, address}
		})
		k.wantField("Part", fmt.Sprint(numbers[i:i+1]))
	}
}

func TestTwoPlacesCannotHaveOneObject(t *testing.T) {
	for _, test := range []struct {
		change      func(*shop)
		path, other string
	}{
		{func(s *shop) { s.Backup = s.Counts }, "Counts", "state.Backup"},
		{func(s *shop) { s.Recent = s.Numbers[1:] }, "Recent", "state.Numbers"},
		{func(s *shop) { s.Recent = []int{1, 2}; s.Numbers = s.Recent[:1] }, "Numbers", "state.Recent"},
		{func(s *shop) { s.Current = &s.Values[1] }, "Current", "state.Values"},
		{func(s *shop) { s.Current = &s.Inline }, "Current", "with state,"},
		{func(s *shop) { s.Current = &item{}; s.Items = append(s.Items, s.Current) }, "Items.0", "state.Current"},
		{func(s *shop) { s.Values = append(s.Values, s.Inline) }, "Values.2.Marks", "state.Inline.Marks"},
	} {
		forBothKinds(t, func(t *testing.T, mayKeepReferences bool) {
			t.Helper()
			k := loadFor[shop](t, statejson.Fields{"Numbers": "[1,2,3]", "Values": "[{},{}]"}, mayKeepReferences)
			wantRefusal(t, k.call(test.change), "state."+test.path+" ", test.other)
			k.mustCall(func(s *shop) { s.Recent, s.Numbers = s.Numbers[:1], s.Numbers[1:] }) // the parts have no item in common
			k.mustCall(func(s *shop) { s.Recent = append(s.Recent, 9) })
			k.wantField("Numbers", "[2,3]")
		})
	}
}

func TestReferencesToNewObjectsKeepReachingTheState(t *testing.T) {
	k := load[shop](t, nil)
	byName, added := map[string]item{"a": {}}, &item{}
	k.mustCall(func(s *shop) { s.ByName, s.Items = byName, append(s.Items, added) })
	k.begin().value.Counts["x"]++
	_ = k.end(errMethod)
	k.mustCall(func(*shop) { byName["a"].Marks["a"]++; added.Marks["b"]++ })
	k.wantField("ByName", `{"a":{"N":0,"Marks":{"a":1},"Tags":[]}}`)
	k.wantField("Items", `[{"N":0,"Marks":{"b":1},"Tags":[]}]`)
}

func TestRollbackKeepsUnchangedObjectsInsideChangedOnes(t *testing.T) {
	k := load[shop](t, nil)
	first, second, marks, inner := &item{}, &item{}, map[string]int{}, map[string]any{}
	k.mustCall(func(s *shop) {
		s.Items, s.ByName["a"], s.Loose = []*item{first, second}, item{Marks: marks}, []any{inner, 1.0}
	})
	k.begin().value.ByName["b"] = item{}
	first.N++
	k.value.Loose.([]any)[1] = 2.0 //nolint:forcetypeassert // it was assigned above
	_ = k.end(errMethod)
	if got := fmt.Sprint(k.TakeReplaced()); got != "[[]*keystate_test.item *keystate_test.item []interface {}]" {
		t.Errorf("got the replaced types %s", got)
	}
	k.mustCall(func(*shop) { second.N, marks["m"], inner["i"] = 2, 3, true })
	k.wantField("Items", `[{"N":0,"Marks":{},"Tags":[]},{"N":2,"Marks":{},"Tags":[]}]`)
	k.wantField("ByName", `{"a":{"N":0,"Marks":{"m":3},"Tags":[]}}`)
	k.wantField("Loose", `[{"i":true},1]`)
}

func TestPointerToATimeNeedsOnlyAShallowCopy(t *testing.T) {
	type state struct{ Created, Updated *time.Time }
	err := load[state](t, nil).call(func(s *state) { now := time.Now(); s.Created, s.Updated = &now, &now })
	if err == nil || !strings.HasSuffix(err.Error(), "new(*value)") {
		t.Errorf("got the error %v", err)
	}
}

func TestRollbackRemovesAnEqualObjectThatTheCallHasAssigned(t *testing.T) {
	k, starter := load[shop](t, statejson.Fields{"Items": "[{}]"}), &item{}
	k.begin().value.Items[0] = starter
	_ = k.end(errMethod)
	if k.mustCall(func(s *shop) { s.Items[0].N++ }); starter.N != 0 || starter.Marks != nil {
		t.Errorf("the item of the failed call has become %v", starter)
	}
}

var starterLimits map[string]int

type limits struct{ ByName map[string]int }

func (l *limits) SetDefaults() { l.ByName = starterLimits }

func TestMethodCannotTakeAnObjectOfTheDefaults(t *testing.T) {
	type state struct{ Limits []limits }
	starterLimits = map[string]int{"a": 1}
	ann := load[state](t, nil)
	add := func(s *state) { s.Limits = append(s.Limits, limits{starterLimits}) }
	wantRefusal(t, ann.call(add), "state.Limits.0.ByName ", "defaults", "maps.Clone(value)")
	if bob := load[limits](t, nil); fmt.Sprint(bob.value.ByName) != "map[a:1]" {
		t.Errorf("got the default %v", bob.value.ByName)
	}
	wantRefusal(t, ann.call(func(s *state) { add(s); s.Limits[0].ByName["ann"]++ }), "state.Limits.0.ByName ")
	fresh, _ := keystate.Load(reflect.TypeFor[limits](), "", nil, nil)
	wantRefusal(t, fresh.MoveTo(reflect.ValueOf(new(limits)).Elem(), objects.Owner{ID: "cat"}), "the default of keystate_test.limits.ByName ")
	load[limits](t, statejson.Fields{"ByName": `{}`}).mustCall(func(s *limits) { s.ByName["a"]++ }) // this key needs no default
}

// shopSteps are the parts of generated methods. Many of them panic in some states, which fails the call.
var shopSteps = []func(s *shop, n int){
	func(s *shop, n int) { s.Counts[fmt.Sprint(n)]++ },
	func(s *shop, _ int) { s.Backup = s.Counts },
	func(s *shop, _ int) { s.Backup, s.Counts = s.Counts, s.Backup },
	func(s *shop, _ int) { s.Counts = nil },
	func(s *shop, n int) { s.Numbers = append(s.Numbers, n, n, n) },
	func(s *shop, n int) { s.Recent = append(s.Recent, n) },
	func(s *shop, n int) { s.Numbers[n]++ },
	func(s *shop, n int) { s.Recent = s.Numbers[n:] },
	func(s *shop, n int) { s.Recent = s.Numbers[:n] },
	func(s *shop, n int) { s.Numbers = s.Numbers[:n] },
	func(s *shop, n int) { s.Values = append(s.Values, item{N: n}) },
	func(s *shop, _ int) { s.Values = append(s.Values, s.Inline, s.Inline) },
	func(s *shop, n int) { s.Values[n].Marks["v"]++ },
	func(s *shop, _ int) { s.Items = append(s.Items, &item{Marks: s.Counts, Tags: s.Numbers}) },
	func(s *shop, _ int) { s.Items = append(s.Items, s.Current) },
	func(s *shop, n int) { s.Items = slices.Delete(s.Items, n, n+1) },
	func(s *shop, n int) { s.Current = s.Items[n] },
	func(s *shop, n int) { s.Current = &s.Values[n] },
	func(s *shop, _ int) { s.Current = &s.Inline },
	func(s *shop, _ int) { s.Current.N++; s.Current.Marks["c"]++ },
	func(s *shop, n int) { s.Current.Tags[n]++ },
	func(s *shop, n int) { s.ByName[fmt.Sprint(n)] = item{Marks: s.Counts} },
	func(s *shop, n int) { s.ByName[fmt.Sprint(n)].Marks["n"]++ },
	func(s *shop, _ int) { inner := map[string]any{"nil": []any(nil)}; s.Loose = []any{inner, inner} },
	func(s *shop, n int) { s.Loose.([]any)[n].(map[string]any)["n"] = float64(n) }, //nolint:forcetypeassert // a panic fails the call
	func(s *shop, n int) { s.At = time.Unix(int64(n), 0).In(time.FixedZone("", 3600)) },
	func(s *shop, n int) { s.Raw = fmt.Appendf(nil, "[ %d ]", n) },
	func(s *shop, n int) { s.Big = big.NewInt(int64(n + 5)); s.Bigger = s.Big },
	func(s *shop, _ int) { s.Big.Add(s.Big, big.NewInt(1)) },
}

// runSteps executes one call. It returns the state that the method has seen, and the states of a shared call and the cluster.
func runSteps(k *key[shop], steps []int, n int, failure error) (seen string) {
	k.begin()
	defer func() {
		if recover() != nil {
			failure = errMethod
		}
		failure = k.end(failure)
		shared, _ := k.Copy()
		text, _ := json.Marshal(shared.Interface())
		seen = fmt.Sprintln(seen, failure != nil, string(text), k.fields)
	}()
	for _, step := range steps {
		shopSteps[step](&k.value, n)
	}
	text, _ := json.Marshal(k.value)
	return fmt.Sprintln(string(text), k.value.At, string(k.value.Raw))
}

func TestKeysBehaveTheSameWithAndWithoutReloads(t *testing.T) {
	testkit.Check(t, func(r *rapid.T) {
		mayKeepReferences := rapid.Bool().Draw(r, "references")
		var kept, reloaded [2]*key[shop]
		for i := range kept {
			kept[i], reloaded[i] = loadFor[shop](t, nil, mayKeepReferences), loadFor[shop](t, nil, mayKeepReferences)
		}
		for range rapid.IntRange(20, 60).Draw(r, "calls") {
			i, n := rapid.IntRange(0, 1).Draw(r, "key"), rapid.IntRange(0, 2).Draw(r, "n")
			if rapid.IntRange(0, 15).Draw(r, "reset") == 7 {
				for _, k := range []*key[shop]{kept[i], reloaded[i]} {
					k.mustCall(func(s *shop) {
						*s = shop{Counts: map[string]int{"c": n}, Numbers: make([]int, n, 8), Items: []*item{{}, {Tags: []int{1}}}}
					})
				}
			}
			steps := rapid.SliceOfN(rapid.IntRange(0, len(shopSteps)-1), 0, 3).Draw(r, "steps")
			failure := rapid.SampledFrom([]error{nil, nil, nil, nil, errMethod}).Draw(r, "failure")
			reloaded[i].reload()
			if a, b := runSteps(kept[i], steps, n, failure), runSteps(reloaded[i], steps, n, failure); a != b {
				r.Fatalf("in memory:      %safter a reload: %s", a, b)
			}
		}
	})
}

func liveBytes() int {
	var stats runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&stats)
	return int(stats.HeapAlloc)
}

func TestNewItemsDoNotKeepOldVersionsOfTheirField(t *testing.T) {
	type state struct{ Notes map[int]*line }
	const calls, fieldBytes = 40, 100_000
	k := load[state](t, statejson.Fields{"Notes": `{"-1":{"text":"` + strings.Repeat("x", fieldBytes) + `"}}`})
	before := liveBytes()
	for i := range calls {
		k.mustCall(func(s *state) { s.Notes[i] = &line{Text: "a"} })
	}
	if growth := liveBytes() - before; growth > calls*fieldBytes/2 {
		t.Errorf("the heap has grown by %d bytes", growth)
	}
	runtime.KeepAlive(k)
}

func TestNewObjectIsNotTakenForAFreedObjectAtItsAddress(t *testing.T) {
	keys := []*key[shop]{loadFor[shop](t, nil, true), loadFor[shop](t, nil, false)}
	lastOwners, reuses := map[uintptr]int{}, 0
	for round := range 40 {
		owner := round % 3 % 2
		for range 20 {
			keys[owner].mustCall(func(s *shop) {
				s.Counts, s.Numbers, s.Current = map[string]int{"tea": round}, make([]int, 1+round%3), &item{}
				address := reflect.ValueOf(s.Current).Pointer()
				if last, isKnown := lastOwners[address]; isKnown && last != owner {
					reuses++
				}
				lastOwners[address] = owner
			})
		}
		runtime.GC()
	}
	if reuses == 0 {
		t.Error("no address was used again")
	}
}

func TestRecordsKeepNoObjectAlive(t *testing.T) {
	forBothKinds(t, func(t *testing.T, mayKeepReferences bool) {
		t.Helper()
		k := loadFor[shop](t, nil, mayKeepReferences)
		var assigned weak.Pointer[item]
		k.mustCall(func(s *shop) { s.Current = &item{}; assigned = weak.Make(s.Current) })
		k.mustCall(func(s *shop) { s.Current = nil })
		if runtime.GC(); assigned.Value() != nil {
			t.Error("an object that has left the state is alive")
		}
		runtime.KeepAlive(k)
	})
}

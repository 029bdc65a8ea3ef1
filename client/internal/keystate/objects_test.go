package keystate_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"math/big"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/limpet-dev/limpet/client/internal/statejson"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

var errMethod = errors.New("the method has failed")

// begin prepares a call as a worker does, and returns the key.
func (k *key[S]) begin() *key[S] {
	if _, err := k.DiscardStrayChange(); err != nil {
		k.reload()
	}
	k.BeginCall()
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
	At              time.Time
	Raw             json.RawMessage
	Big, Bigger     *big.Int
}

func wantRefusal(t *testing.T, err error) {
	t.Helper()
	if err == nil || !strings.HasPrefix(err.Error(), "state.Counts ") {
		t.Errorf("got the error %v, want one about the field", err)
	}
}

func count(name string) func(*shop) { return func(s *shop) { s.Counts[name]++ } }

func TestKeysThatTakeOneMap(t *testing.T) {
	type keys struct {
		*testing.T

		ann, bob *key[shop]
		constant map[string]int
		take     func(*shop)
	}
	// A key whose instance may keep references can't get a copy until the second key arrives.
	rightOrRefused := func(k keys, one *key[shop], err error, want string) {
		if one.mayKeepReferences {
			wantRefusal(k.T, err)
		} else {
			one.wantField("Counts", want)
		}
	}
	for name, test := range map[string]func(keys){
		"both take it, and change it in overlapping calls": func(k keys) {
			k.ann.mustCall(k.take)
			k.bob.mustCall(k.take)
			k.ann.begin().value.Counts["a"]++
			k.bob.begin().value.Counts["x"]++
			_ = k.bob.end(errMethod)
			k.bob.mustCall(count("b"))
			_ = k.ann.end(nil)
			k.ann.wantField("Counts", `{"a":1,"c":1}`)
			k.bob.wantField("Counts", `{"b":1,"c":1}`)
			if len(k.constant) != 1 {
				k.Errorf("the constant is %v", k.constant)
			}
		},
		"one changes it and leaves before the other takes it": func(k keys) {
			k.ann.mustCall(k.take)
			k.ann.mustCall(count("a"))
			k.ann.reload()
			rightOrRefused(k, k.bob, k.bob.call(k.take), `{"c":1}`)
		},
		"both change it in the call that takes it": func(k keys) {
			k.ann.mustCall(func(s *shop) { k.take(s); s.Counts["a"]++ })
			wantRefusal(k.T, k.bob.call(func(s *shop) { k.take(s); s.Counts["b"]++ }))
			k.ann.mustCall(count("a"))
			k.ann.wantField("Counts", `{"a":2,"c":1}`)
		},
		"a failed call has changed it": func(k keys) {
			k.take(&k.ann.begin().value)
			k.ann.value.Counts["a"]++
			_ = k.ann.end(errMethod)
			wantRefusal(k.T, k.bob.call(func(s *shop) { k.take(s); s.Counts["b"]++ }))
		},
		"a rollback removes the change of the other key": func(k keys) {
			k.ann.mustCall(k.take)
			k.ann.begin()
			wantRefusal(k.T, k.bob.call(func(s *shop) { k.take(s); s.Counts["b"]++; _ = k.ann.end(errMethod) }))
		},
		"the other key changes it during a call": func(k keys) {
			k.ann.mustCall(k.take)
			err := k.ann.call(func(*shop) { _ = k.bob.call(func(s *shop) { k.take(s); s.Counts["b"]++ }) })
			rightOrRefused(k, k.ann, err, `{"c":1}`)
		},
		"the program changes it between calls": func(k keys) {
			k.ann.mustCall(k.take)
			k.constant["p"] = 1
			k.ann.mustCall(count("a"))
			k.ann.wantField("Counts", `{"a":1,"c":1}`)
			if fmt.Sprint(k.constant) != "map[c:1 p:1]" {
				k.Errorf("the constant is %v", k.constant)
			}
		},
		"an instance still refers to it": func(k keys) {
			k.ann.mustCall(k.take)
			k.bob.mustCall(k.take)
			rightOrRefused(k, k.bob, k.bob.call(func(*shop) { k.constant["b"]++ }), `{"c":1}`)
		},
	} {
		for _, mayKeepReferences := range []bool{false, true} {
			t.Run(fmt.Sprint(name, " ", mayKeepReferences), func(t *testing.T) {
				constant := map[string]int{"c": 1}
				test(keys{t, loadFor[shop](t, nil, mayKeepReferences), loadFor[shop](t, nil, mayKeepReferences), constant, func(s *shop) { s.Counts = constant }})
			})
		}
	}
}

func TestAnAssignedMapIsNotWritten(t *testing.T) {
	for _, hasMapField := range []bool{false, true} {
		tags := []int{1}
		constant := map[string]item{"a": {Tags: tags}, "b": {Tags: tags}}
		for range 2 {
			k := load[shop](t, nil)
			k.hasMapField = hasMapField
			k.mustCall(func(s *shop) { s.ByName = constant })
			k.mustCall(func(s *shop) { delete(s.ByName, "b") })
			k.wantField("ByName", `{"a":{"N":0,"Marks":{},"Tags":[1]}}`)
		}
		for _, name := range []string{"a", "b"} {
			if entry := constant[name]; entry.Marks != nil || &entry.Tags[0] != &tags[0] {
				t.Errorf("with a field %v: the entry %s of the constant was replaced", hasMapField, name)
			}
		}
	}
}

func TestAChangeThroughAReferenceToAnAssignedMap(t *testing.T) {
	assignAndChange := func(hasMapField bool) (*key[shop], error) {
		k, byName := load[shop](t, nil), map[string]item{"a": {}}
		k.hasMapField = hasMapField
		k.mustCall(func(s *shop) { s.ByName = byName })
		return k, k.call(func(*shop) { byName["a"] = item{N: 1} })
	}
	k, _ := assignAndChange(true)
	k.wantField("ByName", `{"a":{"N":1,"Marks":{},"Tags":[]}}`)
	if len(k.warnings) != 1 || !strings.HasPrefix(k.warnings[0], "state.ByName.a.Marks ") {
		t.Errorf("got the warnings %q, want one about the nil map", k.warnings)
	}
	if _, err := assignAndChange(false); err == nil || !strings.HasPrefix(err.Error(), "state.ByName ") {
		t.Errorf("got the error %v, want one about the field", err)
	}
}

func TestAFieldKeepsItsMapWhenAnEntryIsShared(t *testing.T) {
	tags := []int{1}
	for range 2 {
		k, byName := load[shop](t, nil), map[string]item{"a": {Tags: tags}}
		k.hasMapField = true
		k.mustCall(func(s *shop) { s.ByName = byName })
		k.mustCall(func(*shop) { clear(byName) })
		k.wantField("ByName", `{}`)
	}
}

func TestASharedEntryOfAKeptMapCannotBeChanged(t *testing.T) {
	tags := []int{1}
	ann, bob := load[shop](t, nil), load[shop](t, nil)
	for _, k := range []*key[shop]{ann, bob} {
		k.hasMapField = true
		k.mustCall(func(s *shop) { s.ByName = map[string]item{"a": {Tags: tags}} })
	}
	if err := bob.call(func(s *shop) { s.ByName["a"].Tags[0]++ }); err == nil || !strings.HasPrefix(err.Error(), "state.ByName.a.Tags ") {
		t.Errorf("got the error %v, want one about the field", err)
	}
	for _, k := range []*key[shop]{ann, bob} {
		k.mustCall(func(s *shop) { s.ByName["a"].Tags[0] *= 10 })
		k.wantField("ByName", `{"a":{"N":0,"Marks":{},"Tags":[10]}}`)
	}
}

var staticNumbers = []int{1, 0, 0, 0}[:1]

func TestKeysAppendToOneSlice(t *testing.T) {
	keys := []*key[shop]{load[shop](t, nil), load[shop](t, nil), load[shop](t, nil)}
	for i, k := range keys {
		k.mustCall(func(s *shop) { s.Numbers = append(staticNumbers, i) })
	}
	for i, k := range keys {
		k.mustCall(func(s *shop) { s.Numbers = append(s.Numbers, 9) })
		k.wantField("Numbers", fmt.Sprintf("[1,%d,9]", i))
	}
}

func TestReferencesOfAnInstanceStayAtTheirFirstPlace(t *testing.T) {
	k := load[shop](t, nil)
	counts, added := map[string]int{}, &item{}
	k.mustCall(func(s *shop) { s.Counts, s.Items = counts, append(s.Items, added) })
	k.begin().value.Counts["x"]++
	_ = k.end(errMethod)
	k.mustCall(func(s *shop) { s.Backup, s.Current = s.Counts, added })
	k.mustCall(func(*shop) { counts["a"]++; added.Marks["b"]++ })
	k.wantField("Counts", `{"a":1}`)
	k.wantField("Backup", `{}`)
	k.wantField("Items", `[{"N":0,"Marks":{"b":1},"Tags":[]}]`)
	k.wantField("Current", `{"N":0,"Marks":{},"Tags":[]}`)
	if slices.Sort(k.warnings); len(k.warnings) != 2 || !strings.HasPrefix(k.warnings[1], "state.Current ") || !strings.Contains(k.warnings[1], "state.Items.0") {
		t.Errorf("got the warnings %q, want two with both paths", k.warnings)
	}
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
	func(s *shop, n int) { s.At = time.Unix(int64(n), 0).In(time.FixedZone("CET", 3600)) },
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
		seen = fmt.Sprintln(seen, failure, string(text), k.fields)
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
				for _, keys := range [][2]*key[shop]{kept, reloaded} {
					constant := shop{Counts: map[string]int{"c": n}, Numbers: make([]int, n, 8), Items: []*item{{}, {Tags: []int{1}}}}
					keys[i].mustCall(func(s *shop) { *s = constant })
					keys[1-i].mustCall(func(s *shop) { *s = constant })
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

// tally has its data in an unexported field.
type tally struct{ counts map[string]int }

func (t *tally) MarshalJSON() ([]byte, error)    { return json.Marshal(t.counts) }
func (t *tally) UnmarshalJSON(text []byte) error { return json.Unmarshal(text, &t.counts) }

func TestHiddenDataOfAConstantIsCopied(t *testing.T) {
	type state struct{ Tally tally }
	k, constant := loadFor[state](t, nil, false), tally{map[string]int{}}
	k.mustCall(func(s *state) { s.Tally = constant })
	k.mustCall(func(s *state) { s.Tally.counts["a"]++ })
	if k.wantField("Tally", `{"a":1}`); len(constant.counts) > 0 {
		t.Errorf("the constant is %v", constant)
	}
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

func TestKeysTakeATableThatTheProgramReplaces(t *testing.T) {
	keys := []*key[shop]{loadFor[shop](t, nil, true), loadFor[shop](t, nil, false)}
	for price := range 20 {
		prices := map[string]int{"tea": price}
		for _, k := range keys {
			k.mustCall(func(s *shop) { s.Counts = prices })
			k.wantField("Counts", fmt.Sprintf(`{"tea":%d}`, price))
		}
		runtime.GC() // the next table can get the address of an earlier table
	}
}

func TestAPriceChangesBetweenCalls(t *testing.T) {
	for name, between := range map[string]func(*key[shop]){
		"nothing": func(*key[shop]) {},
		"a call":  func(k *key[shop]) { k.mustCall(func(*shop) {}) },
		"a load":  func(k *key[shop]) { k.reload() },
	} {
		for _, mayKeepReferences := range []bool{false, true} {
			t.Run(fmt.Sprint(name, " ", mayKeepReferences), func(t *testing.T) {
				ann, bob := loadFor[shop](t, nil, mayKeepReferences), loadFor[shop](t, nil, mayKeepReferences)
				product := &item{Marks: map[string]int{}, Tags: []int{}}
				for price, k := range []*key[shop]{ann, ann, bob, ann, bob} {
					product.N = price
					between(ann)
					k.mustCall(func(s *shop) { s.Current = product })
					k.mustCall(func(*shop) {})
					k.wantField("Current", fmt.Sprintf(`{"N":%d,"Marks":{},"Tags":[]}`, price))
				}
			})
		}
	}
}

func TestAKeyIsBlamedForTheValuesThatItChanges(t *testing.T) {
	for name, test := range map[string]struct {
		change    func(ann *key[shop])
		isRefused bool
	}{
		"a completed call": {func(ann *key[shop]) { ann.mustCall(count("c")) }, true},
		"a running call":   {func(ann *key[shop]) { ann.begin().value.Counts["c"]++ }, true},
		"a failed call": {func(ann *key[shop]) {
			ann.begin().value.Counts["c"]++
			_ = ann.end(errMethod)
			ann.value.Counts["c"] = 5 // the program's change
		}, false},
	} {
		t.Run(name, func(t *testing.T) {
			ann, bob, constant := load[shop](t, nil), load[shop](t, nil), map[string]int{"c": 1}
			take := func(s *shop) { s.Counts = constant }
			ann.mustCall(take)
			test.change(ann)
			for range 2 {
				if test.isRefused {
					wantRefusal(t, bob.call(take))
				} else {
					bob.mustCall(take)
					bob.wantField("Counts", `{"c":5}`)
				}
			}
		})
	}
}

package keystate_test

import (
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math"
	"math/big"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"
	_ "time/tzdata" // not every machine has the zones

	"github.com/limpet-dev/limpet/client/internal/keystate"
	"github.com/limpet-dev/limpet/client/internal/keystate/objects"
	"github.com/limpet-dev/limpet/client/internal/statejson"
)

type line struct {
	Text  string `json:"text"`
	cache int
}

type options struct {
	Volume int      `json:"volume,omitempty"`
	Tags   []string `json:"tags"`
}

var defaultTags = []string{"new"}

func (o *options) SetDefaults() { o.Volume, o.Tags = 5, defaultTags }

// masked loses its content in JSON.
type masked string

func (m masked) MarshalText() ([]byte, error) { return []byte(strings.Repeat("*", len(m))), nil }

// stamped gets the MarshalJSON of its time, which omits Note.
type stamped struct {
	time.Time
	Note string
}

type node struct{ Next *node }

type memory struct {
	Lines   []line          `json:"lines"`
	Title   line            `json:"title"`
	Counts  map[int]int     `json:"counts"`
	Options options         `json:"options"`
	More    []options       `json:"more"`
	Last    *line           `json:"last"`
	Loose   any             `json:"loose"`
	Ratio   float64         `json:"ratio"`
	Data    []byte          `json:"data"`
	Pair    [2]int8         `json:"pair"`
	ID      int64           `json:"id,string"`
	At      time.Time       `json:"at"`
	Big     *big.Int        `json:"big"`
	Address netip.Addr      `json:"address"`
	Raw     json.RawMessage `json:"raw"`
	Secret  masked          `json:"secret"`
	Stamp   stamped         `json:"stamp"`
	Chain   *node           `json:"chain"`
	Reason  error           `json:"reason"`
	Skipped int             `json:"-"`
	hidden  int
}

// key is a state together with the fields that a cluster would have.
type key[S any] struct {
	*keystate.State

	tb                testing.TB
	value             S
	fields            statejson.Fields
	name              string
	mayKeepReferences bool
	// rollbacks counts the calls before which the hook Rollback would run.
	rollbacks int
}

func load[S any](tb testing.TB, fields statejson.Fields) *key[S] {
	tb.Helper()
	return loadFor[S](tb, fields, true)
}

func loadFor[S any](tb testing.TB, fields statejson.Fields, mayKeepReferences bool) *key[S] {
	tb.Helper()
	k := &key[S]{tb: tb, name: rand.Text(), fields: statejson.Fields{}, mayKeepReferences: mayKeepReferences}
	maps.Copy(k.fields, fields)
	k.reload()
	return k
}

// reload replaces the instance of the key.
func (k *key[S]) reload() {
	k.tb.Helper()
	var err error
	if k.State, err = keystate.Load(reflect.TypeFor[S](), "v1", maps.Clone(k.fields), nil); err != nil {
		k.tb.Fatal(err)
	}
	owner := objects.Owner{ID: k.name, MayKeepReferences: k.mayKeepReferences}
	if err := k.MoveTo(reflect.ValueOf(&k.value).Elem(), owner); err != nil {
		k.tb.Fatal(err)
	}
}

// commit ends a call, lets its commit count, and describes the changes.
func (k *key[S]) commit() string {
	k.tb.Helper()
	commit, err := k.EndCall()
	if err != nil {
		k.tb.Fatal(err)
	}
	var changes []string
	for _, c := range commit.GetChanges() {
		k.fields.Apply(c)
		changes = append(changes, strings.TrimSpace(fmt.Sprint(c.GetOperation(), " ", c.GetName(), " ", c.GetValue())))
	}
	if len(changes) > 0 && !k.Adopt(commit.GetVersion()) {
		k.tb.Fatal("the state doesn't adopt its own version")
	}
	return strings.Join(changes, "; ")
}

func TestValueThatWouldChangeIsRefusedWithItsPath(t *testing.T) {
	for _, c := range []struct {
		path   string
		change func(*memory)
	}{
		{"ratio", func(m *memory) { m.Ratio = math.NaN() }},
		{"loose.a.0", func(m *memory) { m.Loose = map[string]any{"a": []any{math.Inf(1)}} }},
		{"loose", func(m *memory) { m.Loose = int64(1<<53 + 1) }},
		{"loose", func(m *memory) { m.Loose = 1 }},
		{"loose", func(m *memory) { m.Loose = line{} }},
		{"loose", func(m *memory) { m.Loose = make(chan int) }},
		{"loose", func(m *memory) { m.Loose = map[string]any{"\xff": 1.0} }},
		{"lines.1.text", func(m *memory) { m.Lines = append(m.Lines, line{Text: "\xff"}) }},
		{"lines.1.cache", func(m *memory) { m.Lines = append(m.Lines, line{cache: 1}) }},
		{"lines.0.cache", func(m *memory) { m.Lines[0].cache = 1 }},
		{"hidden", func(m *memory) { m.hidden = 1 }},
		{"Skipped", func(m *memory) { m.Skipped = 1 }},
		{"secret", func(m *memory) { m.Secret = "a" }},
		{"stamp.Note", func(m *memory) { m.Stamp.Note = "a" }},
		{"at", func(m *memory) { m.At = time.Date(10_000, 1, 1, 0, 0, 0, 0, time.UTC) }},
		{"at", func(m *memory) { berlin, _ := time.LoadLocation("Europe/Berlin"); m.At = time.Unix(0, 0).In(berlin) }},
		{"raw", func(m *memory) { m.Raw = []byte("{") }},
		{"raw", func(m *memory) { m.Raw = []byte("\"\xff\"") }},
		{"reason", func(m *memory) { m.Reason = errors.ErrUnsupported }},
		{"chain.Next", func(m *memory) { m.Chain = &node{}; m.Chain.Next = m.Chain }},
	} {
		k := load[memory](t, statejson.Fields{"lines": `[{"text":"a"}]`})
		c.change(&k.value)
		_, err := k.EndCall()
		if err == nil || !strings.HasPrefix(err.Error(), "state."+c.path+" ") {
			t.Errorf("state.%s: got the error %.300v", c.path, err)
		}
		if err := k.RollBack(); err != nil || k.commit() != "" {
			t.Errorf("state.%s: the rollback leaves changes, or has the error %v", c.path, err)
		}
	}
}

func TestExactValuesReturn(t *testing.T) {
	k := load[memory](t, nil)
	k.value = memory{
		Lines: []line{{Text: "<b>\"\\\n\x00\u2028😀,]:\\"}}, Counts: map[int]int{-1: 2}, Options: options{Tags: []string{}}, More: []options{{Tags: []string{}}},
		Last: &line{}, Loose: map[string]any{"a": []any{1.5, true, nil, 1e20, []byte{0}}}, Ratio: 1e-9, Data: []byte("\xff\x00"), Pair: [2]int8{1, -2},
		ID: math.MaxInt64, At: time.Date(2030, 1, 2, 3, 4, 5, 6, time.UTC), Big: new(big.Int).Lsh(big.NewInt(1), 80),
		Address: netip.IPv6Loopback(), Raw: []byte(`{"b":1,"a":12345678901234567890}`),
	}
	k.commit()
	if got := load[memory](t, k.fields).value; !reflect.DeepEqual(got, k.value) {
		t.Errorf("got  %+v\nwant %+v", got, k.value)
	}
	k.value.At, k.value.Raw, k.value.Lines, k.value.Counts, k.value.Options.Tags = time.Now(), []byte(`[1, 2]`), nil, nil, nil
	k.value.Big.Sub(k.value.Big, k.value.Big)
	k.commit()
	if got := fmt.Sprint(k.fields["lines"], k.fields["counts"], k.fields["raw"], k.fields["id"], k.fields["data"]); got != `[]{}[1,2]"9223372036854775807"{"$limpet.bytes":"/wA="}` {
		t.Errorf("got the fields %s", got)
	}
	if got := k.commit(); got != "" {
		t.Errorf("a call without changes sends %s", got)
	}
}

func TestBytesOfOtherLanguagesAreRead(t *testing.T) {
	for _, text := range []string{`"abcd"`, `{"$limpet.bytes":"YWJjZA=="}`, `{"$limpet.bytes":true,"data":[97,98,99,100]}`} {
		if got := load[memory](t, statejson.Fields{"data": text}).value.Data; string(got) != "abcd" {
			t.Errorf("%s is read as %q", text, got)
		}
	}
}

func TestUnfitStateIsRefusedWithItsPath(t *testing.T) {
	for _, c := range []struct{ name, text, path string }{
		{"ratio", `"many"`, "ratio"},
		{"ratio", `null`, "ratio"},
		{"ratio", `9007199254740993`, "ratio"},
		{"loose", `[9007199254740993]`, "loose.0"},
		{"lines", `{}`, "lines"},
		{"lines", `[{"text":"a"},{"text":5}]`, "lines.1.text"},
		{"title", `{"text":"\ud800"}`, "title.text"},
		{"title", `null`, "title"},
		{"counts", `{"a":1}`, "counts"},
		{"counts", `{"1":1.5}`, "counts.1"},
		{"pair", `[1,2,3]`, "pair"},
		{"pair", `[1,200]`, "pair.1"},
		{"id", `5`, "id"},
		{"at", `"today"`, "at"},
		{"at", `null`, "at"},
		{"address", `null`, "address"},
		{"ratio", `"00501"`, "ratio"},
		{"ratio", `"NaN"`, "ratio"},
		{"ratio", `true`, "ratio"},
		{"ratio", `1e-400`, "ratio"},
		{"id", `"00501"`, "id"},
		{"counts", `{"00501":1}`, "counts"},
		{"data", `{"a":1}`, "data"},
		{"data", `"\ud800"`, "data"},
	} {
		if _, err := keystate.Load(reflect.TypeFor[memory](), "v1", statejson.Fields{c.name: c.text}, nil); err == nil || !strings.HasPrefix(err.Error(), "state."+c.path+" ") {
			t.Errorf("%s is %s: got the error %v", c.name, c.text, err)
		}
	}
}

func TestMissingFieldsGetTheirDefaults(t *testing.T) {
	k := load[memory](t, statejson.Fields{"more": `[{"tags":[]},{"volume":0}]`, "Ratio": `"unfit"`})
	if got := fmt.Sprint(k.value.Options, k.value.More, k.value.Ratio); got != "{5 [new]} [{5 []} {0 [new]}] 0" {
		t.Errorf("got %s", got)
	}
	k.value.Counts[1]++
	k.value.Options.Tags[0] = "changed"
	if got := k.commit(); !strings.Contains(got, `SET options {"volume":5,"tags":["changed"]}`) || defaultTags[0] != "new" {
		t.Errorf("got the changes %s, and the default %v", got, defaultTags)
	}
}

type thread struct {
	Lines []line `json:"lines"`
	Title line   `json:"title"`
}

func TestCommitHasOnlyTheChangesAndKeepsUnknownMembers(t *testing.T) {
	for want, change := range map[string]func(*thread){
		``:                                 func(*thread) {},
		`APPEND lines [{"text":"c"}]`:      func(s *thread) { s.Lines = append(s.Lines, line{Text: "c"}) },
		`SET lines [{"text":"b","new":2}]`: func(s *thread) { s.Lines = s.Lines[1:] },
		`SET title {"new":3,"text":"u"}`:   func(s *thread) { s.Title.Text = "u" },
		`SET lines [{"text":"x"},{"text":"b","new":2},{"text":"c"}]`: func(s *thread) {
			s.Lines[0].Text = "x"
			s.Lines = append(s.Lines, line{Text: "c"})
		},
	} {
		k := load[thread](t, statejson.Fields{"lines": `[{"text":"a","new":1},{"text":"b","new":2}]`, "title": `{"text":"t","new":3}`, "unknown": "1"})
		change(&k.value)
		if got := k.commit(); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}

func TestChangesOfAMap(t *testing.T) {
	k := load[map[string]any](t, statejson.Fields{"gone": "1", "flag": "1", "numbers": "[1]", "empty": "[]", "same": "null"})
	delete(k.value, "gone")
	maps.Copy(k.value, map[string]any{"flag": true, "numbers": []any{1.0, 23.0}, "empty": []any{"a"}, "new": nil})
	if got := k.commit(); got != `SET empty ["a"]; SET flag true; SET new null; APPEND numbers [23]; REMOVE gone` {
		t.Errorf("got %s", got)
	}
	k.value[""] = true
	if _, err := k.EndCall(); err == nil {
		t.Error("a field without a name is accepted")
	}
}

type identified struct{ ID string }

func (i *identified) SetDefaults() { i.ID = rand.Text() }

func TestDefaultThatDiffersEachTimeIsStoredByTheFirstCall(t *testing.T) {
	k := load[identified](t, nil)
	id := k.value.ID
	k.value.ID = "changed"
	if err := k.RollBack(); err != nil {
		t.Fatal(err)
	}
	if first, second := k.commit(), k.commit(); first != `SET ID "`+id+`"` || second != "" {
		t.Errorf("got the changes %q and %q", first, second)
	}
}

func TestRollBackKeepsMapsAndPointersOfTheInstance(t *testing.T) {
	k := load[memory](t, statejson.Fields{"counts": `{"1":1}`, "last": `{"text":"a"}`, "lines": `[{"text":"a"}]`})
	counts, last, foreign := k.value.Counts, k.value.Last, map[int]int{7: 7}
	counts[2], last.Text, k.value.Counts, k.value.Lines = 2, "x", foreign, append(k.value.Lines, line{Text: "x"})
	if commit, err := k.EndCall(); err != nil || k.CanReturnTo(commit.GetVersion()) || !k.CanReturnTo("v1") || k.Adopt("v1") || k.RollBack() != nil {
		t.Fatalf("the state can't return from the commit %v: %v", commit, err)
	}
	counts[3], last.Text, k.value.Lines = 3, last.Text+"b", append(k.value.Lines, line{Text: "b"})
	k.commit()
	if got := fmt.Sprint(k.fields["counts"], k.fields["last"], k.fields["lines"], foreign); got != `{"1":1,"3":3}{"text":"ab"}[{"text":"a"},{"text":"b"}]map[7:7]` {
		t.Errorf("got %s", got)
	}
}

func TestRollBackUndoesTheReplacementOfAnEmptyMap(t *testing.T) {
	for name, replace := range map[string]func(*key[memory]) error{
		"nil":     func(k *key[memory]) error { k.value.Counts = nil; return nil },
		"destroy": (*key[memory]).Destroy,
	} {
		k := load[memory](t, nil)
		counts := k.value.Counts
		if err := errors.Join(replace(k), k.RollBack()); err != nil {
			t.Fatal(err)
		}
		if counts[1] = 1; k.value.Counts[1] != 1 {
			t.Errorf("%s: the state has lost the map of the instance", name)
		}
	}
}

func TestNilFieldsAreEmptyInTheNextCall(t *testing.T) {
	k := load[memory](t, statejson.Fields{"counts": `{"1":1}`})
	for range 2 { // the second call changes nothing
		k.value = memory{}
		k.commit()
		if v := k.value; v.Counts == nil || v.Lines == nil || v.Data == nil || v.Options.Tags == nil || v.Last != nil {
			t.Errorf("got the state %#v", v)
		}
	}
	m := load[map[string]int](t, statejson.Fields{"a": "1"})
	m.value = nil
	if got := m.commit(); got != "REMOVE a" || m.value == nil {
		t.Errorf("got the changes %q and the state %#v", got, m.value)
	}
}

type panicking struct{}

func (*panicking) SetDefaults() { panic("no") }

func TestUnfitTypesAreRefused(t *testing.T) {
	for _, state := range []any{
		[]string{},
		&thread{},
		map[int]int{},
		time.Time{},
		struct{ F func() }{},
		struct{ *thread }{},
		panicking{},
		struct {
			A int `json:"B"`
			B int
		}{},
	} {
		if keystate.CheckType(reflect.TypeOf(state)) == nil {
			t.Errorf("%T is accepted", state)
		}
	}
}

// BenchmarkCallWithManyObjects is like BenchmarkCall, for 500 kB of small items that have a slice each.
func BenchmarkCallWithManyObjects(b *testing.B) {
	type many struct{ Items []*options }
	fields, _ := statejson.Encode(reflect.ValueOf(many{slices.Repeat([]*options{{Tags: []string{strings.Repeat("x", 26)}}}, 10_000)}))
	k := load[many](b, fields)
	b.ReportAllocs()
	for b.Loop() {
		_, _ = k.DiscardStrayChange()
		k.value.Items = append(k.value.Items, &options{})
		if commit, err := k.EndCall(); err != nil || !k.Adopt(commit.GetVersion()) {
			b.Fatal(err)
		}
	}
}

// BenchmarkCall measures all that a worker does with the state in a call that appends 1 kB.
func BenchmarkCall(b *testing.B) {
	item := line{Text: strings.Repeat("x", 1000)}
	for _, items := range []int{1, 500} {
		b.Run(fmt.Sprint(items, "kB"), func(b *testing.B) {
			fields, _ := statejson.Encode(reflect.ValueOf(thread{Lines: slices.Repeat([]line{item}, items)}))
			var k *key[thread]
			b.ReportAllocs()
			for i := range b.N {
				if i%10 == 0 {
					b.StopTimer()
					k = load[thread](b, fields)
					b.StartTimer()
				}
				_, _ = k.DiscardStrayChange()
				k.value.Lines = append(k.value.Lines, item)
				if commit, err := k.EndCall(); err != nil || !k.Adopt(commit.GetVersion()) {
					b.Fatal(err)
				}
			}
		})
	}
}

package keystate_test

import (
	"container/list"
	"encoding/json"
	"slices"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/client/internal/statejson"
)

// queue can't be copied, because the elements of a list point to that list.
type queue struct{ jobs list.List }

func (q *queue) MarshalJSON() ([]byte, error) {
	jobs := []any{}
	for e := q.jobs.Front(); e != nil; e = e.Next() {
		jobs = append(jobs, e.Value)
	}
	return json.Marshal(jobs)
}

func (q *queue) UnmarshalJSON(text []byte) error {
	var jobs []string
	err := json.Unmarshal(text, &jobs)
	for _, job := range jobs {
		q.jobs.PushBack(job)
	}
	return err
}

func TestValueThatPointsToItselfStaysUsable(t *testing.T) {
	type state struct{ Queue *queue }
	k := loadFor[state](t, nil, false)
	k.mustCall(func(s *state) { s.Queue = &queue{}; s.Queue.jobs.PushBack("a"); s.Queue.jobs.PushBack("b") })
	k.mustCall(func(s *state) { s.Queue.jobs.Remove(s.Queue.jobs.Front()) })
	k.wantField("Queue", `["b"]`)
	k.mustCall(func(s *state) { s.Queue.jobs.PushBack("c") })
	k.wantField("Queue", `["b","c"]`)
}

type player struct{ ID, Score int }

// team stores only its players, and builds its index when it is read.
type team struct {
	Players []*player
	ByID    map[int]*player
}

func (t *team) add(p *player) { t.Players, t.ByID[p.ID] = append(t.Players, p), p }

func (t *team) MarshalJSON() ([]byte, error) { return json.Marshal(t.Players) }

func (t *team) UnmarshalJSON(text []byte) error {
	var players []*player
	err := json.Unmarshal(text, &players)
	t.ByID = map[int]*player{}
	for _, p := range players {
		t.add(p)
	}
	return err
}

func TestLinksThatUnmarshalJSONRestoresStay(t *testing.T) {
	type state struct{ Team team }
	for _, mayKeepReferences := range []bool{false, true} {
		k := loadFor[state](t, statejson.Fields{"Team": `[{"ID":1,"Score":0}]`}, mayKeepReferences)
		k.mustCall(func(s *state) { s.Team.add(&player{ID: 2}) })
		k.mustCall(func(s *state) { s.Team.ByID[1].Score++; s.Team.ByID[2].Score += 2 })
		k.wantField("Team", `[{"ID":1,"Score":1},{"ID":2,"Score":2}]`)
	}
}

// squad has the fields of a team, but reads them as two separate values.
type squad team

func (s *squad) UnmarshalJSON(text []byte) error {
	type plain squad
	return json.Unmarshal(text, (*plain)(s))
}

func TestLinksThatUnmarshalJSONLosesAreRefused(t *testing.T) {
	type state struct{ Squad squad }
	k := load[state](t, nil)
	wantRefusal(t, k.call(func(s *state) { s.Squad.ByID = map[int]*player{}; (*team)(&s.Squad).add(&player{ID: 1}) }), "state.Squad.ByID.1 ", "state.Squad.Players.0")
}

// tally has its data in an unexported field.
type tally struct{ counts map[string]int }

func (t *tally) MarshalJSON() ([]byte, error)    { return json.Marshal(t.counts) }
func (t *tally) UnmarshalJSON(text []byte) error { return json.Unmarshal(text, &t.counts) }

func TestHiddenDataBelongsToOneKeyAndOnePlace(t *testing.T) {
	type state struct{ Tally, Other tally }
	forBothKinds(t, func(t *testing.T, mayKeepReferences bool) {
		t.Helper()
		ann, bob, starter := loadFor[state](t, nil, mayKeepReferences), loadFor[state](t, nil, mayKeepReferences), tally{map[string]int{}}
		ann.mustCall(func(s *state) { s.Tally = starter; s.Tally.counts["ann"]++ })
		wantRefusal(t, bob.call(func(s *state) { s.Tally = starter; s.Tally.counts["bob"]++ }), "state.Tally ", "unexported")
		ann.mustCall(func(s *state) { s.Tally.counts["ann"]++ })
		wantRefusal(t, ann.call(func(s *state) { s.Other = s.Tally }), "state.Other ", "state.Tally")
		ann.wantField("Tally", `{"ann":2}`)
	})
}

type currency struct{ code string }

// Each case has its own currency, because the process remembers the constants that it has found.
var currencies = map[string]*currency{"EUR": {"EUR"}, "USD": {"USD"}}

// price refers to an entry of a table.
type price struct{ currency *currency }

func (p *price) MarshalText() ([]byte, error)    { return []byte(p.currency.code), nil }
func (p *price) UnmarshalText(text []byte) error { p.currency = currencies[string(text)]; return nil }

func TestKeysShareTheConstantsOfAType(t *testing.T) {
	type state struct{ Prices []price }
	for code, failure := range map[string]error{"EUR": nil, "USD": errMethod} {
		ann, bob := load[state](t, nil), loadFor[state](t, nil, false)
		add := func(s *state) { s.Prices = append(s.Prices, price{currencies[code]}) }
		add(&ann.begin().value)
		_ = ann.end(failure)
		for _, k := range []*key[state]{bob, ann, bob, ann} {
			k.mustCall(add)
		}
		bob.reload()
		if bob.wantField("Prices", `["`+code+`","`+code+`"]`); ann.rollbacks > 0 || bob.value.Prices[0].currency != currencies[code] {
			t.Errorf("%s: got %d rollbacks, and the prices %v", code, ann.rollbacks, bob.value.Prices)
		}
	}
}

// textBlocks skips the kinds of blocks that only newer code knows.
type textBlocks []line

func (b *textBlocks) UnmarshalJSON(text []byte) error {
	err := json.Unmarshal(text, (*[]line)(b))
	*b = slices.DeleteFunc(*b, func(l line) bool { return l.Text == "" })
	return err
}

func TestUnchangedListKeepsTheItemsThatItsTypeSkips(t *testing.T) {
	type state struct {
		Calls  int
		Blocks textBlocks
	}
	const stored = `[{"text":"a","new":1},{"image":"b"}]`
	k := load[state](t, statejson.Fields{"Blocks": stored})
	k.mustCall(func(s *state) { s.Calls++ })
	k.wantField("Blocks", stored)
}

// optionalID writes null for zero, and needs no UnmarshalJSON to read it.
type optionalID int

func (id optionalID) MarshalJSON() ([]byte, error) {
	if id == 0 {
		return []byte("null"), nil
	}
	return json.Marshal(int(id))
}

func TestTypeReadsTheNullThatItWrites(t *testing.T) {
	type state struct{ Owner optionalID }
	k := load[state](t, statejson.Fields{"Owner": "null"})
	k.mustCall(func(s *state) { s.Owner += 7 })
	k.wantField("Owner", "7")
	k.mustCall(func(s *state) { s.Owner = 0 })
	k.wantField("Owner", "null")
}

func TestTimeWithAConstantOffsetIsStored(t *testing.T) {
	type state struct{ Parsed, Fixed time.Time }
	k := load[state](t, nil)
	k.mustCall(func(s *state) {
		s.Parsed, _ = time.ParseInLocation(time.RFC1123, "Mon, 02 Jan 2006 15:04:05 GMT", time.UTC)
		s.Fixed = s.Parsed.In(time.FixedZone("UTC+8", 8*60*60))
	})
	k.wantField("Parsed", `"2006-01-02T15:04:05Z"`)
	k.wantField("Fixed", `"2006-01-02T23:04:05+08:00"`)
}

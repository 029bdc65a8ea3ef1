package keystate_test

import (
	"container/list"
	"encoding/json"
	"slices"
	"testing"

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
		if k.wantField("Team", `[{"ID":1,"Score":1},{"ID":2,"Score":2}]`); len(k.warnings) > 0 {
			t.Errorf("got the warnings %q", k.warnings)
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

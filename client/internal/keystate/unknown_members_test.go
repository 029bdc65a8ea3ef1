package keystate_test

import (
	"cmp"
	"encoding/json"
	"fmt"
	"reflect"
	"strings"
	"testing"

	"github.com/limpet-dev/limpet/client/internal/statejson"
)

// renamed prefers the new name of Text, and the old name of Sum.
type renamed struct {
	Text string `json:"text"`
	Sum  int    `json:"sum"`
}

func (r *renamed) UnmarshalJSON(text []byte) error {
	var both struct {
		Text, Body *string
		Sum, Total *int
	}
	err := json.Unmarshal(text, &both)
	r.Text, r.Sum = *cmp.Or(both.Text, both.Body, new("")), *cmp.Or(both.Total, both.Sum, new(0))
	return err
}

func TestNextChangeRemovesOldNamesAndKeepsUnknownMembers(t *testing.T) {
	type state struct {
		Calls int
		One   renamed
		List  []*renamed
	}
	for stored, want := range map[string]string{
		`{"body":"a","new":1}`:            `{"new":1,"sum":%d,"text":"a"}`,
		`{"body":"a","new":1,"text":"b"}`: `{"new":1,"sum":%d,"text":"b"}`,
		`{"new":1,"total":0}`:             `{"new":1,"sum":%d,"text":""}`,
		`{"TEXT":"a"}`:                    `{"sum":%d,"text":"a"}`,
	} {
		k := load[state](t, statejson.Fields{"One": stored, "List": "[" + stored + "]"})
		k.mustCall(func(*state) {})
		k.wantField("One", stored)
		k.mustCall(func(s *state) { s.One.Sum++ })
		if got, want := k.fields["One"], fmt.Sprintf(want, 1); !isSameJSON(got, want) {
			t.Errorf("%s has become %s, want %s", stored, got, want)
		}
		if strings.Contains(k.fields["List"], `"a"`) != strings.Contains(want, `"a"`) || strings.Contains(k.fields["List"], "body") {
			t.Errorf("%s has become %s in an unchanged list", stored, k.fields["List"])
		}
	}
}

func isSameJSON(a, b string) bool {
	var x, y any
	return json.Unmarshal([]byte(a), &x) == nil && json.Unmarshal([]byte(b), &y) == nil && reflect.DeepEqual(x, y)
}

func TestFieldThatGetsATagKeepsItsValue(t *testing.T) {
	k := load[thread](t, statejson.Fields{"Lines": `[{"Text":"a","new":1}]`, "title": `{"TEXT":"other","text":"t"}`})
	k.value.Lines = append(k.value.Lines, line{Text: "b"})
	if got := k.commit(); got != `SET lines [{"new":1,"text":"a"},{"text":"b"}]; REMOVE Lines` {
		t.Errorf("got %s", got)
	}
}

func TestChangedItemKeepsUnknownMembersByItsID(t *testing.T) {
	type state struct{ Items []struct{ ID, N int } }
	k := load[state](t, statejson.Fields{"Items": `[{"ID":1,"N":0,"new":1},{"ID":2,"N":0,"new":2},{"ID":3,"N":0,"new":3}]`})
	k.mustCall(func(s *state) { s.Items = s.Items[1:]; s.Items[0].N++; s.Items[1].ID++ })
	k.wantField("Items", `[{"ID":2,"N":1,"new":2},{"ID":4,"N":0}]`)
}

func TestRandomDefaultOfAnItemIsTheSameInAllCalls(t *testing.T) {
	type state struct{ Items []identified }
	k := load[state](t, statejson.Fields{"Items": `[{"new":1}]`})
	fields, _, _ := k.ContentOf("v1")
	copied, _ := k.Copy()
	if !reflect.DeepEqual(copied.Interface(), k.value) {
		t.Errorf("got the copy %v of %v", copied, k.value)
	}
	if name := load[state](t, fields).FindVaryingDefault(); name != "Items" {
		t.Errorf("a shared call finds the varying default %q", name)
	}
	k.commit()
	k.wantField("Items", `[{"ID":"`+k.value.Items[0].ID+`","new":1}]`)
}

// A default such as the current day looks constant during a load.
func TestNextChangeStoresNestedDefaultsUnlessTheKeyIsFull(t *testing.T) {
	for padding, want := range map[int]string{0: `[{"tags":["new"],"volume":5}]`, 1<<20 - 20: `[{}]`} {
		type state struct {
			N    int
			More []options
		}
		k := load[state](t, statejson.Fields{"More": `[{}]`, "p": `"` + strings.Repeat("x", padding) + `"`})
		k.mustCall(func(s *state) { s.N++ })
		k.wantField("More", want)
	}
}

var defaultLimits = map[string]int{"day": 1}

type quota struct{ Limits, Fallback map[string]int }

func (q *quota) SetDefaults() { q.Limits = defaultLimits }

func (q *quota) UnmarshalJSON(text []byte) error {
	type plain quota
	err := json.Unmarshal(text, (*plain)(q))
	if q.Fallback == nil {
		q.Fallback = defaultLimits
	}
	return err
}

func TestDefaultsOfATypeWithItsOwnJSONAreCopied(t *testing.T) {
	type state struct{ Quota quota }
	k := load[state](t, statejson.Fields{"Quota": `{"Limits":{"day":7}}`})
	k.mustCall(func(s *state) { s.Quota.Fallback["day"]++ })
	if !isSameJSON(k.fields["Quota"], `{"Limits":{"day":7},"Fallback":{"day":2}}`) || defaultLimits["day"] != 1 {
		t.Errorf("got %s, and the defaults %v", k.fields, defaultLimits)
	}
}

func TestErrorShowsWhereLongTextsDiffer(t *testing.T) {
	err := load[memory](t, nil).call(func(m *memory) { m.Secret = masked(strings.Repeat("*", 500) + "end") })
	if err == nil || !strings.Contains(err.Error(), `*end"`) {
		t.Errorf("got the error %v", err)
	}
}

// tagged reads the single tag of older code into a list.
type tagged struct {
	Tags []string `json:"tags"`
	N    int      `json:"n"`
}

func (x *tagged) UnmarshalJSON(text []byte) error {
	var both struct {
		Tag  string
		Tags []string
		N    int
	}
	err := json.Unmarshal(text, &both)
	x.Tags, x.N = append(both.Tags, strings.Fields(both.Tag)...), both.N
	return err
}

func TestMemberThatMovesIntoAListKeepsUnknownMembers(t *testing.T) {
	type state struct{ One tagged }
	k := load[state](t, statejson.Fields{"One": `{"tag":"a","tags":[],"extra":1}`})
	k.mustCall(func(s *state) { s.One.N++ })
	if got, want := k.fields["One"], `{"extra":1,"n":1,"tags":["a"]}`; !isSameJSON(got, want) {
		t.Errorf("got %s, want %s", got, want)
	}
}

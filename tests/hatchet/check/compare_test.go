package main

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"
)

const sample = `{
	"services": {"S": ["Get: M -> M"]}, "messages": {"M": ["1 id string"]}, "enums": {"E": ["0 A"]},
	"routes": {"GET /runs/{run}": {"called": true, "query": {"limit": {"type": "integer"}}, "answer": {"$ref": "Run"}}},
	"schemas": {"Run": {"type": "object", "required": ["status"], "properties": {
		"status": {"type": "string", "enum": ["QUEUED", "DONE"]}, "parent": {"$ref": "Run"}}}}
}`

func decode[T any](t *testing.T, text string) (out T) {
	t.Helper()
	if err := json.Unmarshal([]byte(text), &out); err != nil {
		t.Fatal(err)
	}
	return out
}

func TestEachChangeOfAnSDKIsAGap(t *testing.T) {
	for _, c := range []struct{ before, after, want string }{
		{`{run}`, `{id}`, ""},
		{`"Get: M -> M"`, `"Put: M -> M"`, "gRPC method S/Put"},
		{`-> M`, `-> stream M`, "gRPC method S/Get: the SDK expects M -> stream M"},
		{`1 id string`, `2 id string`, "gRPC field M.id = 2"},
		{`1 id string`, `1 id bytes`, "gRPC field M.id: the SDK expects bytes"},
		{`0 A`, `1 B`, "gRPC value E.B = 1"},
		{`GET /runs`, `PUT /runs`, "HTTP route PUT /runs/{}"},
		{`"limit"`, `"offset"`, "HTTP parameter offset of GET /runs/{}"},
		{`"parent"`, `"child"`, "HTTP answer field Run.child"},
		{`["status"]`, `["parent"]`, "HTTP answer field Run.parent: the SDK requires it"},
		{`"DONE"`, `"DONE", "LOST"`, "HTTP answer value LOST of Run.status"},
		{`, "DONE"`, ``, "HTTP answer value DONE of Run.status: the SDK doesn't know it"},
	} {
		sdk := decode[*contract](t, strings.Replace(sample, c.before, c.after, 1))
		if got := strings.Join(findGaps(sdk, decode[*contract](t, sample), nil), "\n"); got != c.want {
			t.Errorf("%s: got %q, want %q", c.after, got, c.want)
		}
	}
}

func TestRealAnswersAreCompared(t *testing.T) {
	both := decode[*contract](t, sample)
	got := findGaps(both, both, decode[[]recordedAnswer](t, `[
		{"request": "GET /runs/1", "body": {"status": "DONE"}},
		{"request": "GET /runs/2", "body": {"status": "LOST", "parent": {}}},
		{"unimplemented": "S/Get"}]`))
	want := []string{"gRPC method S/Get", "real answer: Run.status has the unknown value LOST", "real answer: Run.status is missing"}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestOnlyTheAcceptedGapsPass(t *testing.T) {
	for list, want := range map[string]bool{"A reason.\n  a\n": true, "": false, "A reason.\n  a\n  outdated\n": false} {
		accepted, err := parseAccepted(list)
		if _, ok := report(map[string][]string{"a": {"SDK"}}, accepted); err != nil || ok != want {
			t.Errorf("%q: got %t and %v, want %t", list, ok, err, want)
		}
	}
	for _, list := range []string{"  a\n", "A reason.\n  a\n  a\n", "A reason.\n  a\nb\n"} {
		if _, err := parseAccepted(list); err == nil {
			t.Errorf("%q is accepted", list)
		}
	}
}

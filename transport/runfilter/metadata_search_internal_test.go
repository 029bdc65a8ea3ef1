package runfilter

import (
	"context"
	"encoding/json"
	"errors"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/transport/apierror"
)

// matchesAfterDecoding computes the expected result of [matchPairs] for one pair, by decoding the metadata.
func matchesAfterDecoding(metadata []byte, want Pair) bool {
	var have map[string]json.RawMessage
	if json.Unmarshal(metadata, &have) != nil {
		return false
	}
	raw, ok := have[want.Key]
	var text string
	if json.Unmarshal(raw, &text) != nil {
		text = string(raw)
	}
	return ok && text == want.Value
}

// matchPairs doesn't decode the metadata. Its result must still be the same as with a decoder, however the metadata is
// written.
func FuzzPairs(f *testing.F) {
	for _, seed := range []struct{ metadata, key, value string }{
		{`{"a":"1"}`, "a", "1"},
		{` { "b" : {"a":1} , "a" : [ 1, "}" ] } `, "a", `[ 1, "}" ]`},
		{`{"b":{"a":"1"}}`, "a", "1"},
		{`{"b":"a","c":["a",{"a":"1"}]}`, "a", "1"},
		{`{"a":"1","a":"2"}`, "a", "1"},
		{`{"a":"1","a":"2"}`, "a", "2"},
		{`{"a":null}`, "a", ""},
		{`{"a":null}`, "a", "null"},
		{`{"\u0061":"\u0031"}`, "a", "1"},
		{`{"b\"a":"\\","a\\":"\""}`, `a\`, `"`},
		{`{"\ud83d\ude00":"\ud83d"}`, "😀", "\ufffd"},
		{`{"\ud83d\n\/":"😀"}`, "\ufffd\n/", "😀"},
		{`{"\ud83d\u0061":"\ud83d\ud83d\ude00"}`, "\ufffda", "\ufffd😀"},
		{`{"a":-1.5e3}`, "a", "-1.5e3"},
		{`["a","1"]`, "a", "1"},
		{`"a"`, "a", "1"},
		{``, "a", ""},
		{`{}`, "a", ""},
		{`{"a`, "a", ""},
		{`{"a":"\`, "a", ""},
	} {
		f.Add([]byte(seed.metadata), seed.key, seed.value)
	}
	f.Fuzz(func(t *testing.T, metadata []byte, key, value string) {
		got, _ := matchPairs(metadata, []Pair{{key, value}}, false)
		if !json.Valid(metadata) || !utf8.Valid(metadata) || key == "" {
			return // such metadata can't be stored, so matchPairs only has to return, with any result
		}
		if want := matchesAfterDecoding(metadata, Pair{key, value}); got != want {
			t.Errorf("%s contains %q: %q: got %v, want %v", metadata, key, value, got, want)
		}
	})
}

// To count runs by metadata, an earlier build decoded the metadata of each run, which can have megabytes. This took a
// node 15 s.
func TestMissingKeyIsFoundWithoutParsing(t *testing.T) {
	const size = 1 << 20
	metadata := []byte(`{"a":"` + strings.Repeat("x", size) + `"}`)
	if has, read := matchPairs(metadata, []Pair{{"z", "1"}}, false); has || read > size/10 {
		t.Errorf("got %v after parsing %d of %d bytes, want false after at most a tenth", has, read, size)
	}
	if n := testing.AllocsPerRun(1, func() { matchPairs(metadata, []Pair{{"a", "1"}}, false) }); n > 0 {
		t.Errorf("got %v allocations for an existing key, want 0", n)
	}
}

func TestSearchStopsAtItsLimits(t *testing.T) {
	s := &Search{Pairs: []Pair{{"a", "1"}, {"b", "1"}}, AnyOf: true}
	metadata := []byte(`{"b":"1"}`)
	ctx, hangUp := context.WithCancel(t.Context())
	if !s.Matches(metadata) || s.CheckLimits(ctx) != nil {
		t.Errorf("metadata with one of two pairs doesn't match, or the search must stop: %v", s.CheckLimits(ctx))
	}
	hangUp()
	if err := s.CheckLimits(ctx); !errors.Is(err, context.Canceled) {
		t.Errorf("got error %v after the caller has gone, want context.Canceled", err)
	}
	s.AddCost(maxSearchBytes - s.bytesRead)
	if err := s.CheckLimits(t.Context()); err != nil {
		t.Errorf("got error %v at the limit, want nil", err)
	}
	s.Matches(metadata)
	if no, ok := apierror.RefusalOf(s.CheckLimits(t.Context())); !ok || no.Code != fsm.CodeInvalid || no.Field != "metadata" || no.Hint == "" {
		t.Errorf("got error %v above the limit, want a refusal of the metadata with a hint", no)
	}
}

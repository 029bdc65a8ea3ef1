package callinput

import (
	"bytes"
	"testing"
)

func TestEqualInputsHaveEqualDigests(t *testing.T) {
	for _, c := range []struct {
		a, b             string
		equal, asAMethod bool
	}{
		{`{"a":1,"b":{"c":"<é","d":[1]}}`, `{ "b": {"d": [1], "c": "\u003c\u00e9"}, "a": 1 }`, true, true},
		{`{"key":"k"}`, `{"key":"k","hints":{"input":"bytes"}}`, false, true},
		{`{"input":{"hints":1}}`, `{"input":{"hints":2}}`, false, false},
		{`{"a":9007199254740992}`, `{"a":9007199254740993}`, false, false},
		{`{"a":[1,2]}`, `{"a":[2,1]}`, false, false},
		{`{"a":null}`, `{}`, false, false},
	} {
		a, b := []byte(c.a), []byte(c.b)
		if Equal(a, b, false) != c.equal || Equal(a, b, true) != c.asAMethod || bytes.Equal(Digest("r", a), Digest("r", b)) != c.asAMethod {
			t.Errorf("%s and %s: want equal inputs: %t; equal calls and digests: %t", a, b, c.equal, c.asAMethod)
		}
	}
}

// Histories contain digests. The expected value is the SHA-256 of run{"input":"\u003c","key":"k"}.
func TestDigestNeverChanges(t *testing.T) {
	const want = `{"sha256":"d833aacd3b39c5031c2d04a0f2b5e521b445ae6bfc4cfdeed37a629e6d5a8961"}`
	input := []byte(`{"key":"k", "input":"<"}`)
	if got := string(Digest("run", input)); got != want || string(Digest("another", input)) == want {
		t.Errorf("the digest is %s, want %s, and only for this run", got, want)
	}
}

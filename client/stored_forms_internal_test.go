package limpet

import "testing"

// These tests have recorded values that libraries have stored in clusters. They must keep their meaning, so never change one.

func TestCallHasTheStoredKeyOfItsChildRun(t *testing.T) {
	const want = "4ae8b95df47bb007bb32d97576395ade-1"
	if got := new(callCounter).nextKey("ledger.book", "k", []byte(`{"text":"é"}`)); got != want {
		t.Errorf("got the key %s, want %s", got, want)
	}
}

func TestStoredErrorHasItsMessage(t *testing.T) {
	for _, text := range []string{
		"no",
		`{"message":"no","stack":"Error: no\n    at run (worker.js:1:1)"}`,
		"no\nTraceback (most recent call last):\n  File \"worker.py\", line 1, in run",
		"no\ngoroutine 7 [running]:\nmain.run()",
		"no\n    at limpet: code=limpet.crash bytes=2+0",
	} {
		if got := guessFailure(text); got.Code != CodeCrash || got.Message != "no" {
			t.Errorf("%q: got the code %s and the message %q", text, got.Code, got.Message)
		}
	}
}

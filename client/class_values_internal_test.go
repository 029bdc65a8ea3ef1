package limpet

import (
	"encoding/json"
	"testing"
)

// A timer whose argument is refused would fail for ever.
func TestArgumentOfAStoredTimerKeepsItsMeaning(t *testing.T) {
	type reminder struct {
		Count int
		Pair  [1]int
	}
	call := callInput{Input: json.RawMessage(`{"Count":null,"Pair":[1,2]}`)}
	if got, err := decodeArgument[reminder](call, true); got != (reminder{0, [1]int{1}}) || err != nil {
		t.Errorf("got %v and the error %v", got, err)
	}
	if _, err := decodeArgument[reminder](call, false); err == nil {
		t.Error("a new timer can have the argument")
	}
}

func TestMissingResultFitsAnyEmptyStruct(t *testing.T) {
	type done struct{}
	if _, err := decodeResult[done](callOutput{}); err != nil {
		t.Error(err)
	}
}

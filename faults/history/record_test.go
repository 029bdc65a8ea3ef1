package history_test

import (
	"bytes"
	"encoding/json"
	"reflect"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/limpet-dev/limpet/faults/history"
)

func TestWriteWritesOneLineForEachRecordedEvent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := history.NewRecorder()
		var wg sync.WaitGroup
		for range 20 {
			wg.Go(func() { r.Add(history.Event{Kind: history.TaskBegin, Worker: "w", Attempt: 2, Epoch: 3}) })
		}
		wg.Wait()
		time.Sleep(time.Second)
		r.Add(history.Event{Kind: history.DeadlineExpired, Since: time.Second, Limit: time.Minute})
		want := r.History()
		if len(want) != 21 || want[20].At != time.Second {
			t.Fatalf("got %d events, the last at %v; want 21 and 1s", len(want), want[len(want)-1].At)
		}
		var file bytes.Buffer
		if err := history.Write(&file, want); err != nil {
			t.Fatal(err)
		}
		var got history.History
		for line := range bytes.Lines(file.Bytes()) {
			var e history.Event
			if err := json.Unmarshal(line, &e); err != nil {
				t.Fatal(err)
			}
			got = append(got, e)
		}
		if !reflect.DeepEqual(got, want) {
			t.Errorf("the file contains %v, want %v", got, want)
		}
	})
}

func TestSortKeepsOrderOfEqualTimes(t *testing.T) {
	h := history.History{{At: 2, Detail: "c"}, {At: 1, Detail: "a"}, {At: 2, Detail: "d"}, {At: 1, Detail: "b"}}
	h.Sort()
	for i, e := range h {
		if want := "abcd"[i : i+1]; e.Detail != want {
			t.Errorf("event %d is %s, want %s", i, e.Detail, want)
		}
	}
}

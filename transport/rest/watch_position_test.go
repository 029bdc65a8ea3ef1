package rest_test

import (
	"net/http"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

func (b *classCluster) deleteKey() {
	b.t.Helper()
	b.cluster.Propose(b.t, &limpetv1.Command{Kind: &limpetv1.Command_DeleteStoredKeys{DeleteStoredKeys: &limpetv1.DeleteStoredKeys{
		TenantId: string(b.cluster.Tenant), Space: "chat", Keys: []string{"a"},
	}}})
}

func TestWatcherOfAKeyWithoutEventsIsResetWhenItsStateEnds(t *testing.T) {
	for name, change := range map[string]func(*classCluster){
		"a deletion": (*classCluster).deleteKey,
		"destroy":    func(b *classCluster) { b.commit(b.begin("say"), &limpetv1.Commit{BaseVersion: "v1", Destroy: true}) },
		"destroy with a new state": func(b *classCluster) {
			commit := setField("v1", "v2", "2")
			commit.Destroy = true
			b.commit(b.begin("say"), commit)
		},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				b := newRoomCluster(t)
				early := b.watchAt(b.handler, watchPath)
				b.commit(b.begin("say"), setField("", "v1", "1"))
				early.wantPublished()
				var state struct{ Cursor string }
				b.read(http.MethodGet, "/api/v1/state/chat/a", "", &state)
				late := b.watchAt(b.handler, watchPath+"?after="+state.Cursor)
				late.wantPublished()

				change(b)
				early.wantPublished("reset")
				late.wantPublished("reset")
				b.watchAt(b.handler, watchPath+"?after="+state.Cursor).wantPublished("reset")
				b.watchAt(b.handler, watchPath+"?after="+late.lastID).wantPublished()
			})
		})
	}
}

func TestOfflineWatcherLearnsOfAnEventAndADeletion(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newRoomCluster(t)
		first := b.begin("say")
		beforeState := pinEntry(t, first, limpetv1.MetadataPinCursor)
		b.commit(first, setField("", "v1", "1"))
		second := b.begin("say")
		withState := pinEntry(t, second, limpetv1.MetadataPinCursor)
		b.commit(second, &limpetv1.Commit{BaseVersion: "v1", Events: []string{"1"}})
		b.watchAt(b.handler, watchPath+"?after="+beforeState).wantPublished("1")
		b.watchAt(b.handler, watchPath+"?after="+withState).wantPublished("1")
		b.deleteKey()
		b.watchAt(b.handler, watchPath+"?after="+withState).wantPublished("reset")
	})
}

func TestWatcherIsResetWhenTheLastTimerOfAKeyWithoutStateEnds(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newRoomCluster(t)
		s := b.watchAt(b.handler, watchPath)
		b.commit(b.begin("say"), &limpetv1.Commit{Timers: []*limpetv1.TimerSetting{{Name: "t", Method: "say", AfterMs: 60_000}}})
		synctest.Wait()
		b.commit(b.begin("say"), &limpetv1.Commit{CancelledTimers: []string{"t"}})
		s.wantPublished("reset")
		b.publish("1")
		s.wantPublished("1")
	})
}

func TestCursorThatAFirstCallReturnsEndsWithTheDataOfThisCall(t *testing.T) {
	withEvent := setField("", "v1", "1")
	withEvent.Events = []string{"1"}
	reset := []string{"reset"}
	for name, c := range map[string]struct {
		commit                 *limpetv1.Commit
		deleted, publishedAnew []string
	}{
		"state":              {setField("", "v1", "1"), reset, reset},
		"state and an event": {withEvent, reset, reset},
		"a timer":            {&limpetv1.Commit{Timers: []*limpetv1.TimerSetting{{Name: "t", Method: "say", AfterMs: 60_000}}}, reset, reset},
		"nothing":            {&limpetv1.Commit{}, nil, []string{"2"}},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				b := newRoomCluster(t)
				address := b.post(ownCall, "").Header().Get("Location")
				task := b.nextTask()
				b.commitOutput(task, c.commit, `{"output":`+strconv.Quote(pinEntry(t, task, limpetv1.MetadataPinCursor))+"}")
				var answer struct{ Output string }
				b.read(http.MethodGet, address, "", &answer)
				path := watchPath + "?after=" + answer.Output
				b.watchAt(b.handler, path).wantPublished(c.commit.GetEvents()...)
				b.deleteKey()
				b.watchAt(b.handler, path).wantPublished(c.deleted...)
				b.publish("2")
				b.watchAt(b.handler, path).wantPublished(c.publishedAnew...)
			})
		})
	}
}

func TestWatchersDontNoticeParking(t *testing.T) {
	testkit.Within(t, time.Minute, func(t *testing.T) {
		b := newRoomCluster(t)
		early := b.watchAt(b.handler, watchPath)
		commit := setField("", "v1", "1")
		commit.Events = []string{"1"}
		b.commit(b.begin("say"), commit)
		early.wantPublished("1")
		for range 3 { // the key leaves its worker, and its events expire
			b.cluster.Advance(time.Hour)
		}
		b.cluster.Park(t)
		time.Sleep(time.Minute)
		early.wantPublished()
		b.watchAt(b.handler, watchPath+"?after="+early.lastID).wantPublished()
		late := b.watchAt(b.handler, watchPath)
		late.wantPublished()
		var state struct{ Cursor string }
		if b.read(http.MethodGet, "/api/v1/state/chat/a", "", &state); state.Cursor != early.lastID || late.lastID != early.lastID {
			t.Errorf("got the cursors %s and %s, want %s", state.Cursor, late.lastID, early.lastID)
		}
	})
}

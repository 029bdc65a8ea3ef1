package metrics

import (
	"fmt"
	"maps"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/net/netlimit"
)

func keyStart(tenant, space string, s state.KeyState) fsm.News {
	return fsm.News{Kind: fsm.KeyTaskAssigned, Key: state.NewKeyID(state.TenantID(tenant), space, "a/b"), KeyState: s}
}

func stampOfAge(age time.Duration) state.Stamp {
	return state.Stamp{Wall: time.Now().Add(-age).UnixNano()}
}

// expectSeries checks the series of a metric that are not 0.
func expectSeries(t *testing.T, m *Metrics, name string, want map[string]float64) {
	t.Helper()
	own, _ := gather(t, m)
	got := own[name].series
	maps.DeleteFunc(got, func(_ string, value float64) bool { return value == 0 })
	if !maps.Equal(got, want) {
		t.Errorf("%s is %v, want %v", name, got, want)
	}
}

func TestOnlyClassesWithFoldersHaveTheirCounters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startReplayingNode(t)
		close(n.caughtUp)
		synctest.Wait()
		news := []fsm.News{keyStart("t", "chat", state.KeyCold)}
		for i, kind := range []fsm.NewsKind{fsm.FolderKept, fsm.FolderCreated, fsm.FolderMoved, fsm.FolderMissing} {
			for range i + 1 {
				news = append(news, fsm.News{Kind: kind, Key: state.NewKeyID("t", "repo", "a")})
			}
		}
		n.metrics.CountKeyNews(stampOfAge(0), news)
		expectSeries(t, n.metrics, "limpet_folder_loads_total", map[string]float64{"repo kept": 1, "repo new": 2})
		expectSeries(t, n.metrics, "limpet_folders_given_up_total", map[string]float64{"repo moved": 3, "repo missing": 4})
		own, _ := gather(t, n.metrics)
		if _, hasSeries := own["limpet_folder_loads_total"].series["chat kept"]; hasSeries {
			t.Error("a class without a folder has a series")
		}
	})
}

func TestStartsAndEndsOfKeysAreCountedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startReplayingNode(t)
		key := state.NewKeyID("t", "chat", "17")
		news := []fsm.News{
			keyStart("t", "chat", state.KeyCold), keyStart("t", "chat", state.KeyWarm), keyStart("u", "chat", state.KeyWarm), keyStart("t", "model", state.KeyAway),
			{Kind: fsm.KeyTaskAssigned, Key: key, KeyState: state.KeyWarm, Repeats: 4},
			{Kind: fsm.KeyFreed, Key: key, KeyEnd: state.KeyEvicted, FreeFailed: true},
			{Kind: fsm.KeyFreed, Key: key, KeyEnd: state.KeyLost},
			{Kind: fsm.PinMoved, Key: key},
			{Kind: fsm.KeyStuck, Key: key, FreeFailed: true},
			{Kind: fsm.KeyStillStuck, Key: key},
		}
		n.metrics.CountKeyNews(stampOfAge(0), news) // the node has not caught up
		close(n.caughtUp)
		synctest.Wait()
		n.metrics.CountKeyNews(stampOfAge(time.Hour), news)
		n.metrics.CountKeyNews(stampOfAge(0), news)
		expectSeries(t, n.metrics, "limpet_sticky_key_starts_total", map[string]float64{"chat cold": 1, "chat warm": 7, "model away": 1})
		expectSeries(t, n.metrics, "limpet_sticky_key_ends_total", map[string]float64{"evicted chat": 1, "lost chat": 1})
		expectSeries(t, n.metrics, "limpet_sticky_key_free_failures_total", map[string]float64{"chat": 3})
		if got := testing.AllocsPerRun(10, func() { n.metrics.CountKeyNews(stampOfAge(0), news) }); got != 0 {
			t.Errorf("got %v allocations, want 0", got)
		}
	})
}

func TestSpacesWithCountersAreLimited(t *testing.T) {
	m := New("v")
	m.hasCaughtUp.Store(true)
	want := map[string]float64{}
	for tenant := range 5 {
		for i := range 2 * maxNames {
			space := fmt.Sprintf("%d-%d", tenant, i)
			m.CountKeyNews(stampOfAge(0), []fsm.News{keyStart(strconv.Itoa(tenant), space, state.KeyCold)})
			if tenant >= maxCountedSpaces/maxNames || i >= maxNames {
				space = otherLabel
			}
			want[space+" cold"]++
		}
	}
	expectSeries(t, m, "limpet_sticky_key_starts_total", want)
}

// nodeWithState is an idle node with a given state.
type nodeWithState struct {
	idleNode
	view state.View
}

func (n nodeWithState) View() state.View { return n.view }

// newNodeWithKeys returns a node whose first tenant has i+1 keys in each of the spaces "s0" to "s21". Its second tenant
// has one key in each of the spaces "secret" and "default".
func newNodeWithKeys() nodeWithState {
	s := state.New()
	s.SetTenant(&state.Tenant{ID: "first", Name: "default"})
	s.SetTenant(&state.Tenant{ID: "second", Name: "second"})
	bind := func(tenant state.TenantID, space string, key int) {
		s.SetBinding(&state.Binding{ID: state.NewKeyID(tenant, space, strconv.Itoa(key)), Worker: "w", Phase: state.BindingIdle})
	}
	for i := range maxNames + 2 {
		for key := range i + 1 {
			bind("first", "s"+strconv.Itoa(i), key)
		}
	}
	bind("second", "secret", 0)
	bind("second", "default", 0)
	return nodeWithState{view: s.View}
}

func TestCallersSeeOnlyTheirOwnSpaces(t *testing.T) {
	m, node := New("v"), newNodeWithKeys()
	m.AddNodeMetrics(node, netlimit.New(netlimit.Config{}))
	m.keys.addBoundSpaces(node.view)
	m.hasCaughtUp.Store(true)
	m.CountKeyNews(stampOfAge(0), []fsm.News{keyStart("first", "s1", state.KeyWarm), keyStart("second", "secret", state.KeyWarm), keyStart("second", "default", state.KeyWarm)})
	check := func(page, hidden string, lines ...string) {
		t.Helper()
		for _, line := range lines {
			if !strings.Contains(page, "\n"+line+"\n") {
				t.Errorf("%s is missing", line)
			}
		}
		if strings.Contains(page, hidden) {
			t.Errorf("the page contains %s", hidden)
		}
	}
	check(requestPage(t, m.Page(NamesFounding, allowNone), "/metrics").Body.String(), "secret",
		`limpet_sticky_keys{space="s21"} 22`, `limpet_sticky_keys{space="other"} 5`, `limpet_sticky_key_free_failures_total{space="s0"} 0`,
		`limpet_sticky_key_starts_total{space="s1",state="warm"} 1`, `limpet_sticky_key_starts_total{space="other",state="warm"} 2`)
	page, err := Tenant(node.view, "second", time.Now())
	if err != nil {
		t.Fatal(err)
	}
	check(page, "s21", `limpet_sticky_keys{space="secret"} 1`, `limpet_sticky_keys{space="other"} 0`)
}

package cluster

import (
	"archive/tar"
	"cmp"
	"compress/gzip"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/backup"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// savedCluster lists the runs and logs of a cluster, as an earlier release returned them before it stopped.
type savedCluster struct {
	Runs map[string]struct {
		Status, Input string
		PinnedTo      string `json:"pinned_to"`
		Tasks         []savedTask
		// The other fields are empty for releases before 0.1.0.
		StickyKey   string `json:"sticky_key"`
		NamedWorker string `json:"named_worker"`
		Retried     bool
		Timer, User string // empty for releases before 0.2.0
	}
	Logs map[string][]string
	// The next fields are empty for releases before 0.0.3.
	Workflows  map[string]savedWorkflow
	Webhooks   []string
	RateLimits map[string]int64 `json:"rate_limits"`
	// The next fields are empty for releases before 0.1.0.
	Stopped      time.Time
	StickyKeys   map[string]savedKey            `json:"sticky_keys"`
	Topics       map[string]map[string][]string // messages by namespace and topic
	CallerKeys   map[string]string              `json:"caller_keys"`   // runs by the stored form of their Idempotency-Key
	ScopedEvents map[string][]string            `json:"scoped_events"` // payloads by scope, the oldest first
	// The other fields are empty for releases before 0.2.0.
	Level      int
	StateHash  string                    `json:"state_hash"` // of the backup
	StoredKeys map[string]savedStoredKey `json:"stored_keys"`
	KeyEvents  map[string][]string       `json:"key_events"` // by key, the oldest first
}

// savedStoredKey is the state of a key of a stored class, with its timers. Times are in Unix milliseconds.
type savedStoredKey struct {
	Version string
	Updated int64
	Expires bool
	Fields  map[string]string // JSON by name
	Lists   map[string]string // SHA-256 of the items by name
	Timers  []savedTimer
}

type savedTimer struct {
	Name, Method, Argument string
	Due                    int64
	Running                bool
}

type savedTask struct {
	ID, Status, Output, Error string
	Steps                     int64 // number of steps of a durable task
	// The other fields are empty for releases before 0.1.0.
	Attempt int32
	Fence   int64
	// Mailbox has an element for each wait that reads a mailbox: the payload of its event, or "" if it is still waiting.
	Mailbox []string
}

// savedKey is a sticky key. Worker is empty if the key only has waiting runs.
type savedKey struct {
	Worker  string
	Fence   int64
	Warm    bool
	Waiting int
}

// savedWorkflow contains the settings that operators have chosen for a workflow.
type savedWorkflow struct {
	Paused  bool
	Cleanup string
	OnLost  string `json:"on_lost"`
}

// Each archive contains the data directories of a cluster with three nodes, as the release left them. Two nodes have a
// snapshot. The third node was killed earlier, so the nodes replay the log from different points. The cluster in the
// archive with two releases in its name was upgraded once, so its nodes have different states. tests/record writes
// the archive of a new release.
func TestDataOfEarlierReleasesIsComplete(t *testing.T) {
	archives, err := filepath.Glob("testdata/releases/*.tar.gz")
	if err != nil || len(archives) == 0 {
		t.Fatal(archives, err)
	}
	for _, archive := range archives {
		release := strings.TrimSuffix(filepath.Base(archive), ".tar.gz")
		t.Run(release, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				dir := t.TempDir()
				unpack(t, archive, dir)
				var saved savedCluster
				readJSON(t, filepath.Join(dir, "expected.json"), &saved)
				// Continue soon after the archive was made, so that no run has expired.
				time.Sleep(time.Until(cmp.Or(saved.Stopped, time.Date(2026, 12, 26, 12, 0, 0, 0, time.UTC))) + time.Minute)
				key, err := os.ReadFile(filepath.Join(dir, "cluster.key"))
				if err != nil {
					t.Fatal(err)
				}
				secret, err := base64.StdEncoding.DecodeString(strings.TrimSpace(string(key)))
				if err != nil {
					t.Fatal(err)
				}
				b := newTestCluster(t, 3, func(cfg *Config) { cfg.ClusterKey = secret })
				for _, name := range b.names {
					b.dirs[name] = filepath.Join(dir, name)
				}
				b.start(b.names...)
				b.awaitReady()
				for _, name := range b.names {
					compareRuns(t, b.nodes[name], saved, !strings.Contains(release, "then"))
					compareObjects(t, b.nodes[name], saved)
					compareKeysAndMessages(t, b.nodes[name], saved)
					compareStoredKeys(t, b.nodes[name], saved)
				}
				b.await(3*time.Minute, func() error {
					if s := b.status(); s.Level != state.NewestLevel {
						return fmt.Errorf("got level %d, want %d", s.Level, state.NewestLevel)
					}
					return nil
				})
				b.awaitEqualStates(3)
				for _, name := range b.names { // after a restart, each node replays its log from disk
					b.kill(name)
					b.start(name)
					b.awaitReady()
				}
				b.awaitEqualStates(3)
				if len(saved.Workflows) > 0 { // the archive has every kind of object
					checkRestoreAndRestart(t, b, b.createBackup(b.follower()), saved)
				}
				if !saved.Stopped.IsZero() { // the release has saved its backup right before it stopped
					checkRestoreAndRestart(t, b, readReleasedBackup(t, release, saved), saved)
				}
				checkRunsReturn(t, b)
			})
		})
	}
}

// readReleasedBackup returns the backup of a release. Its state must have the hash that the release has reported.
func readReleasedBackup(t *testing.T, release string, want savedCluster) []byte {
	t.Helper()
	path := filepath.Join("backup/testdata", release+".backup")
	raw, readErr := os.ReadFile(path)
	file, openErr := backup.Open(path)
	if err := errors.Join(readErr, openErr); err != nil {
		t.Fatal(err)
	}
	defer func() { _ = file.Close() }()
	s, err := file.State(state.Stamp{}, 0)
	if err != nil {
		t.Fatal(err)
	}
	if hash := fmt.Sprintf("%016x", s.Hash()); want.StateHash != "" && (hash != want.StateHash || s.Level() != want.Level) {
		t.Errorf("the backup has the hash %s at level %d, want %s at level %d", hash, s.Level(), want.StateHash, want.Level)
	}
	return raw
}

// checkRunsReturn retries the failed and cancelled runs in the history of an earlier release, and replays the others. Each
// must start again, or be refused because its workflow or the state on its worker is gone, or because it has committed.
func checkRunsReturn(t *testing.T, b *testCluster) {
	t.Helper()
	n := b.leader()
	var past []*state.Archived
	if err := n.PastRuns(func(a *state.Archived) bool { past = append(past, a); return true }); err != nil {
		t.Fatal(err)
	}
	// Free runs can't be replayed, and a run that the release has retried is in the state already.
	past = slices.DeleteFunc(past, func(a *state.Archived) bool {
		_, hasReturned := n.View().Run(a.Run.ID)
		return a.Run.FreesKey() || (hasReturned && a.Run.Status == state.Failed)
	})
	started, committed := 0, 0
	for _, a := range past {
		res, err := n.Propose(t.Context(), &limpetv1.Command{Kind: &limpetv1.Command_ReplayTasks{ReplayTasks: &limpetv1.ReplayTasks{
			TenantId: string(a.Run.Tenant), Ids: []string{string(a.Run.ID)}, KeepCompleted: a.Run.Status != state.Completed,
			Past: &limpetv1.PastRuns{Records: [][]byte{a.Encode(nil)}, ReadAt: int64(n.View().Now())},
		}}})
		switch no := res.Refusal; {
		case err == nil && no == nil:
			started++
		case err == nil && a.Run.Status == state.Completed && (no.Why.Code == cause.CommitNotRepeated || no.Why.Code == cause.RunNotRecorded):
			committed++
		case err == nil && no.Why.Code == cause.TimerNotRepeated:
		case err != nil || (no.Why.Code != cause.RunWorkflowGone && no.Why.Code.Name() != cause.StateOnLostWorker.Name()):
			t.Errorf("run %s: %v, %v", a.Run.ID, no, err)
		}
	}
	t.Logf("%d of %d runs have started again", started, len(past))
	if wrong := n.View().Check(); len(wrong) > 0 || started < (len(past)-committed)/2 {
		t.Errorf("%d of %d runs have started again, and the state has the problems %q", started, len(past), wrong)
	}
}

// checkRestoreAndRestart checks that all runs and objects survive a restore of a backup of the cluster, and a restart
// from the snapshot that the restore has written.
func checkRestoreAndRestart(t *testing.T, b *testCluster, file []byte, want savedCluster) {
	t.Helper()
	if err := b.restore(file, clusterapi.Restore{Replace: true}); err != nil {
		t.Fatal(err)
	}
	b.awaitEqualStates(3)
	for _, name := range b.names {
		b.kill(name)
	}
	b.start(b.names...)
	b.awaitReady()
	for _, n := range b.nodes {
		compareRuns(t, n, want, true)
		compareObjects(t, n, want)
		compareKeysAndMessages(t, n, want)
		compareStoredKeys(t, n, want)
		if wrong := n.View().Check(); len(wrong) > 0 {
			t.Errorf("%s: the state is inconsistent: %q", n.Name(), wrong)
		}
	}
}

// compareRuns checks that a node has all runs and log lines of the earlier release. The first upgrade of a cluster by
// release 0.0.2 lost results. For such a cluster, isComplete is false, and compareRuns checks only that the runs
// exist.
func compareRuns(t *testing.T, n *Node, want savedCluster, isComplete bool) {
	t.Helper()
	if err := n.Barrier(t.Context()); err != nil { // a follower can be ready and still lack some entries
		t.Fatal(err)
	}
	tenant, _ := n.View().FirstTenant()
	for id, w := range want.Runs {
		view := n.View()
		if _, ok := view.Run(state.RunID(id)); !ok {
			past, err := n.Past(t.Context(), tenant.ID, id)
			if err != nil || past == nil {
				t.Errorf("%s: run %s is missing: %v", n.Name(), id, err)
				continue
			}
			view = view.Past(past)
		}
		r, _ := view.Run(state.RunID(id))
		if !isComplete {
			continue
		}
		if r.Status.String() != w.Status || string(r.Input) != w.Input {
			t.Errorf("%s: run %s: got %s with input %.80s, want %s with %.80s", n.Name(), id, r.Status, r.Input, w.Status, w.Input)
		}
		if p, ok := view.Pin(r.ID); w.PinnedTo != "" && (!ok || string(p.Worker) != w.PinnedTo) {
			t.Errorf("%s: run %s: got pin %+v, want worker %s", n.Name(), id, p, w.PinnedTo)
		}
		var stickyKey, timer, user string
		if r.Sticky != nil {
			stickyKey, timer, user = r.Sticky.ID.Name(), r.Sticky.Timer, r.Sticky.User
		}
		if timer != w.Timer || user != w.User {
			t.Errorf("%s: run %s: got the timer %q and the user %q, want %q and %q", n.Name(), id, timer, user, w.Timer, w.User)
		}
		if stickyKey != w.StickyKey || r.NamedWorker != w.NamedWorker || (r.ReplayedWall != 0) != w.Retried {
			t.Errorf("%s: run %s: got the key %q, the worker %q and a retry at %d, want %+v", n.Name(), id, stickyKey, r.NamedWorker, r.ReplayedWall, w)
		}
		for _, task := range w.Tasks {
			got, ok := view.TaskRun(state.TaskRunID(task.ID))
			if !ok || got.Status.String() != task.Status || string(got.Output) != task.Output {
				t.Errorf("%s: task run %s of run %s: got %+v, want %s with output %s", n.Name(), task.ID, id, got, task.Status, task.Output)
			}
			// A restore raises the attempts of unfinished task runs, so that no earlier report counts.
			isOtherAttempt := ok && (got.Attempt != task.Attempt || got.Fence != task.Fence)
			if isOtherAttempt && !want.Stopped.IsZero() && got.Status.Final() {
				t.Errorf("%s: task run %s: got attempt %d with fence %d, want %d with %d", n.Name(), task.ID, got.Attempt, got.Fence, task.Attempt, task.Fence)
			}
			if mailbox := mailboxOf(view, state.TaskRunID(task.ID)); !slices.Equal(mailbox, task.Mailbox) {
				t.Errorf("%s: task run %s: got the mailbox %q, want %q", n.Name(), task.ID, mailbox, task.Mailbox)
			}
			if log, ok := view.StepLog(state.TaskRunID(task.ID)); task.Steps > 0 && (!ok || int64(log.Steps) != task.Steps) {
				t.Errorf("%s: task run %s: got the steps %+v, want %d", n.Name(), task.ID, log, task.Steps)
			}
			var lines []string
			for l := range view.Logs(state.TaskRunID(task.ID)) {
				lines = append(lines, l.Message)
			}
			if logs, ok := want.Logs[task.ID]; ok && !slices.Equal(lines, logs) {
				t.Errorf("%s: task run %s: got log %q, want %q", n.Name(), task.ID, lines, logs)
			}
		}
	}
}

// compareObjects checks that a node has the workflows, webhooks and rate limits of the earlier release.
func compareObjects(t *testing.T, n *Node, want savedCluster) {
	t.Helper()
	view := n.View()
	tenant, _ := view.FirstTenant()
	for name, saved := range want.Workflows {
		if w, ok := view.Workflow(tenant.ID, name); !ok || (savedWorkflow{w.Pause != nil, w.Cleanup, w.Policy().String()}) != saved {
			t.Errorf("%s: workflow %s: got %+v, want %+v", n.Name(), name, w, saved)
		}
	}
	for _, name := range want.Webhooks {
		if _, ok := tenant.Webhooks.Find(name); !ok {
			t.Errorf("%s: webhook %s is missing", n.Name(), name)
		}
	}
	for key, limit := range want.RateLimits {
		if x, ok := view.RateLimit(tenant.ID, key); !ok || x.Limit != limit {
			t.Errorf("%s: rate limit %s: got %+v, want %d units", n.Name(), key, x, limit)
		}
	}
}

// mailboxOf returns the value of savedTask.Mailbox for a task run.
func mailboxOf(view state.View, task state.TaskRunID) (payloads []string) {
	for step := range view.DurableSteps(task) {
		for _, c := range step.Conds {
			if c.ReadsMailbox() {
				payloads = append(payloads, string(c.Data))
			}
		}
	}
	return payloads
}

// compareKeysAndMessages checks that a node has the sticky keys, the idempotency keys of callers, the topics and the
// events with a scope of the earlier release.
func compareKeysAndMessages(t *testing.T, n *Node, want savedCluster) {
	t.Helper()
	view := n.View()
	tenant, _ := view.FirstTenant()
	if got := view.CountStickyKeys(); got != len(want.StickyKeys) {
		t.Errorf("%s: got %d sticky keys, want %d", n.Name(), got, len(want.StickyKeys))
	}
	for name, saved := range want.StickyKeys {
		space, key, _ := strings.Cut(name, "/")
		id := state.NewKeyID(tenant.ID, space, key)
		got := savedKey{Waiting: view.CountKeyRuns(id, state.KeyReady) + view.CountKeyRuns(id, state.KeyDeferred)}
		if b, ok := view.Binding(id); ok {
			got.Worker, got.Fence, got.Warm = string(b.Worker), b.Fence, b.Warm
		}
		if got != saved {
			t.Errorf("%s: sticky key %s: got %+v, want %+v", n.Name(), name, got, saved)
		}
	}
	for key, run := range want.CallerKeys {
		if hold, ok := view.IdempotencyRecord(tenant.ID, key); !ok || string(hold.Run) != run {
			t.Errorf("%s: idempotency key %s: got %+v, want run %s", n.Name(), key, hold, run)
		}
	}
	for namespace, topics := range want.Topics {
		for name, saved := range topics {
			if got := messagesOf(view, state.PublishedTopicID(tenant.ID, namespace, name)); !slices.Equal(got, saved) {
				t.Errorf("%s: topic %s: got %q, want %q", n.Name(), name, got, saved)
			}
		}
	}
	events := map[string][]string{}
	for _, e := range slices.Backward(view.Events(tenant.ID)) {
		events[e.Scope] = append(events[e.Scope], string(e.Payload))
	}
	for scope, saved := range want.ScopedEvents {
		if !slices.Equal(events[scope], saved) {
			t.Errorf("%s: events with the scope %s: got %q, want %q", n.Name(), scope, events[scope], saved)
		}
	}
}

func messagesOf(view state.View, id state.TopicID) (messages []string) {
	if topic, ok := view.Topic(id); ok {
		for m := range view.Messages(topic, 0) {
			messages = append(messages, string(m.Message))
		}
	}
	return messages
}

// compareStoredKeys checks that a node has the stored keys of the earlier release, with their timers and events, and no others.
func compareStoredKeys(t *testing.T, n *Node, want savedCluster) {
	t.Helper()
	values, err := n.ReadValues(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer values.Close()
	view := values.View()
	tenant, _ := view.FirstTenant()
	idOf := func(name string) state.KeyID {
		space, key, _ := strings.Cut(name, "/")
		return state.NewKeyID(tenant.ID, space, key)
	}
	if got := view.StoredTotal().Keys; got != len(want.StoredKeys) {
		t.Errorf("%s: got %d stored keys, want %d", n.Name(), got, len(want.StoredKeys))
	}
	for name, saved := range want.StoredKeys {
		k, err := state.KeyReader{View: view, Rows: values}.Get(idOf(name))
		if k == nil {
			t.Errorf("%s: stored key %s is missing (%v)", n.Name(), name, err)
			continue
		}
		if k, err = values.Load(k); err != nil {
			t.Fatal(err)
		}
		got := savedStoredKey{Version: k.Version, Updated: time.Unix(0, k.UpdatedWall).UnixMilli(), Expires: k.ExpiresAt != 0, Fields: map[string]string{}}
		for _, f := range k.Values {
			got.Fields[f.Name] = f.JSON()
		}
		for _, x := range k.Timers {
			got.Timers = append(got.Timers, savedTimer{x.Name, x.Method, x.Argument, time.Unix(0, x.DueWall).UnixMilli(), x.IsRunning})
		}
		got.Lists = maps.Clone(saved.Lists)
		for list := range got.Lists {
			items, err := values.ReadItems(k.ID, cmp.Or(k.List(list), &state.StoredList{}), state.ItemRange{Limit: math.MaxInt, MaxBytes: math.MaxInt})
			if err != nil {
				t.Fatal(err)
			}
			got.Lists[list] = fmt.Sprintf("%x", sha256.Sum256([]byte(strings.Join(items, "\n"))))
		}
		if !reflect.DeepEqual(got, saved) {
			t.Errorf("%s: stored key %s: got %+v, want %+v", n.Name(), name, got, saved)
		}
	}
	for name, saved := range want.KeyEvents {
		if got := messagesOf(view, state.KeyTopicID(idOf(name))); !slices.Equal(got, saved) {
			t.Errorf("%s: events of the key %s: got %q, want %q", n.Name(), name, got, saved)
		}
	}
}

func readJSON(t *testing.T, path string, to any) {
	t.Helper()
	raw, err := os.ReadFile(path)
	if err == nil {
		err = json.Unmarshal(raw, to)
	}
	if err != nil {
		t.Fatal(err)
	}
}

// unpack extracts an archive into a directory.
func unpack(t *testing.T, archive, dir string) {
	t.Helper()
	f, err := os.Open(archive)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = f.Close() }()
	z, err := gzip.NewReader(f)
	if err != nil {
		t.Fatal(err)
	}
	for in := tar.NewReader(z); ; {
		h, err := in.Next()
		if errors.Is(err, io.EOF) {
			return
		}
		if err != nil {
			t.Fatal(err)
		}
		path := filepath.Join(dir, filepath.Clean("/"+h.Name))
		if h.Typeflag == tar.TypeDir {
			err = os.MkdirAll(path, 0o700)
		} else {
			var content []byte
			if content, err = io.ReadAll(in); err == nil {
				err = os.WriteFile(path, content, 0o600)
			}
		}
		if err != nil {
			t.Fatal(err)
		}
	}
}

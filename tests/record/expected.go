package main

import (
	"context"
	"crypto/sha256"
	"fmt"
	"strings"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// pageSize is more than the work creates of any kind of object.
const pageSize = 1000

// expected is the content of expected.json. savedCluster in cluster/releases_test.go reads it, and describes the fields.
type expected struct {
	Stopped    time.Time                    `json:"stopped"`
	Level      int32                        `json:"level"`
	StateHash  string                       `json:"state_hash"`
	Runs       map[string]expectedRun       `json:"runs"`
	Logs       map[string][]string          `json:"logs"`
	Workflows  map[string]expectedWorkflow  `json:"workflows"`
	StickyKeys map[string]expectedKey       `json:"sticky_keys"`
	StoredKeys map[string]expectedStoredKey `json:"stored_keys"`

	// The work fills in the other fields.
	Webhooks     []string                       `json:"webhooks"`
	RateLimits   map[string]int64               `json:"rate_limits"`
	Topics       map[string]map[string][]string `json:"topics"`
	CallerKeys   map[string]string              `json:"caller_keys"`
	ScopedEvents map[string][]string            `json:"scoped_events"`
	KeyEvents    map[string][]string            `json:"key_events"`
	// Folders has the text in the folder of each key of filesClass, or "" if the key was deleted.
	Folders      map[string]string   `json:"folders"`
	mailboxes    map[string][]string // by run
	namedWorkers map[string]string   // by run
}

type expectedRun struct {
	Status      string         `json:"status"`
	Input       string         `json:"input"`
	PinnedTo    string         `json:"pinned_to"`
	StickyKey   string         `json:"sticky_key"`
	NamedWorker string         `json:"named_worker"`
	Retried     bool           `json:"retried"`
	Timer       string         `json:"timer"`
	User        string         `json:"user"`
	Tasks       []expectedTask `json:"tasks"`
}

type expectedTask struct {
	ID      string   `json:"id"`
	Status  string   `json:"status"`
	Output  string   `json:"output"`
	Steps   int32    `json:"steps"`
	Attempt int32    `json:"attempt"`
	Fence   int64    `json:"fence"`
	Mailbox []string `json:"mailbox"`
}

type expectedWorkflow struct {
	Paused  bool   `json:"paused"`
	Cleanup string `json:"cleanup"`
	OnLost  string `json:"on_lost"`
}

type expectedKey struct {
	Worker  string `json:"worker"`
	Fence   int64  `json:"fence"`
	Warm    bool   `json:"warm"`
	Waiting int64  `json:"waiting"`
}

type expectedStoredKey struct {
	Version string            `json:"version"`
	Updated int64             `json:"updated"`
	Expires bool              `json:"expires"`
	Fields  map[string]string `json:"fields"`
	// Lists has the SHA-256 of the items of each list, with line breaks between them.
	Lists  map[string]string `json:"lists,omitempty"`
	Timers []expectedTimer   `json:"timers"`
}

type expectedTimer struct {
	Name     string `json:"name"`
	Method   string `json:"method"`
	Argument string `json:"argument"`
	Due      int64  `json:"due"`
	Running  bool   `json:"running"`
}

func newExpected() *expected {
	return &expected{
		RateLimits: map[string]int64{}, Topics: map[string]map[string][]string{}, CallerKeys: map[string]string{},
		ScopedEvents: map[string][]string{}, KeyEvents: map[string][]string{}, mailboxes: map[string][]string{}, namedWorkers: map[string]string{},
		Folders: map[string]string{},
	}
}

// askAboutData fills in the fields of r.expected that come from the answers of the cluster.
func (r *recording) askAboutData(ctx context.Context) error {
	return inOrder(r.withToken(ctx), r.askAboutRuns, r.askAboutWorkflows, r.askAboutStickyKeys, r.askAboutStoredKeys)
}

func (r *recording) askAboutRuns(ctx context.Context) error {
	e := r.expected
	e.Runs, e.Logs = map[string]expectedRun{}, map[string][]string{}
	list, err := r.admin.ListRuns(ctx, &limpetv1.ListRunsRequest{Limit: pageSize})
	if err != nil {
		return err
	}
	for _, listed := range list.GetRuns() {
		id := listed.GetId()
		got, err := r.admin.GetRun(ctx, &limpetv1.GetRunRequest{Id: id})
		if err != nil {
			return err
		}
		info := got.GetRun()
		run := expectedRun{
			Status: info.GetStatus(), Input: got.GetInput(), PinnedTo: info.GetPinnedTo(), StickyKey: info.GetStickyKey(), NamedWorker: e.namedWorkers[id],
			Retried: info.GetReplayedMs() != 0, Timer: info.GetCall().GetTimer(), User: info.GetCall().GetUser(),
		}
		for _, t := range got.GetTasks() {
			run.Tasks = append(run.Tasks, expectedTask{t.GetId(), t.GetStatus(), t.GetOutput(), t.GetSteps(), t.GetAttempt(), t.GetFence(), e.mailboxes[id]})
		}
		e.Runs[id] = run
		logs, err := r.admin.ListLogs(ctx, &limpetv1.ListLogsRequest{Run: id})
		if err != nil {
			return err
		}
		for _, line := range logs.GetLines() {
			e.Logs[line.GetTaskRunId()] = append(e.Logs[line.GetTaskRunId()], line.GetMessage())
		}
	}
	return nil
}

func (r *recording) askAboutWorkflows(ctx context.Context) error {
	r.expected.Workflows = map[string]expectedWorkflow{}
	list, err := r.admin.ListWorkflows(ctx, &limpetv1.ListWorkflowsRequest{})
	for _, w := range list.GetWorkflows() {
		r.expected.Workflows[w.GetName()] = expectedWorkflow{w.GetPause() != nil, w.GetCleanup(), w.GetOnLost()}
	}
	return err
}

func (r *recording) askAboutStickyKeys(ctx context.Context) error {
	r.expected.StickyKeys = map[string]expectedKey{}
	list, err := r.admin.ListStickyKeys(ctx, &limpetv1.ListStickyKeysRequest{Limit: pageSize})
	for _, k := range list.GetKeys() {
		r.expected.StickyKeys[k.GetName()] = expectedKey{k.GetWorker(), k.GetFence(), k.GetWarm(), k.GetWaitingRuns()}
	}
	return err
}

func (r *recording) askAboutStoredKeys(ctx context.Context) error {
	r.expected.StoredKeys = map[string]expectedStoredKey{}
	for _, class := range []string{cartClass, secretClass, filesClass, modelClass} {
		list, err := limpetv1.NewMemberClient(r.conn).ListStates(ctx, &limpetv1.ListStatesRequest{Space: class, Limit: pageSize, WithValues: true})
		if err != nil {
			return err
		}
		for _, k := range list.GetKeys() {
			key := expectedStoredKey{Version: k.GetVersion(), Updated: k.GetUpdatedUnixMs(), Expires: k.GetExpiresUnixMs() != 0, Fields: map[string]string{}}
			if key.Lists, err = r.hashLists(ctx, k); err != nil {
				return err
			}
			for _, f := range k.GetFields() {
				key.Fields[f.GetName()] = f.GetValue()
			}
			for _, t := range k.GetTimers() {
				key.Timers = append(key.Timers, expectedTimer{t.GetName(), t.GetMethod(), t.GetArgument(), t.GetDueUnixMs(), t.GetIsRunning()})
			}
			r.expected.StoredKeys[class+"/"+k.GetKey()] = key
		}
	}
	return nil
}

// hashLists returns the field Lists of an expectedStoredKey. Each list must fit into one page.
func (r *recording) hashLists(ctx context.Context, k *limpetv1.StoredKeyInfo) (map[string]string, error) {
	hashes := map[string]string{}
	for _, l := range k.GetLists() {
		page, err := limpetv1.NewMemberClient(r.conn).ReadList(ctx, &limpetv1.ReadListRequest{Space: k.GetSpace(), Key: k.GetKey(), List: l.GetName()})
		if err != nil {
			return nil, err
		}
		hashes[l.GetName()] = fmt.Sprintf("%x", sha256.Sum256([]byte(strings.Join(page.GetItems(), "\n"))))
	}
	return hashes, nil
}

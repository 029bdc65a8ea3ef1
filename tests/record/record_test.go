package main

import (
	"bufio"
	"bytes"
	"compress/gzip"
	"encoding/binary"
	"io"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/limpet-dev/limpet/cluster/backup"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/memvalues"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// The recorder must work with this build, which may become the next release.
func TestThisBuildCanBeRecorded_Release(t *testing.T) {
	root := t.TempDir()
	program, err := testkit.BuildProgram(t.Context(), root)
	if err == nil {
		err = record(t.Context(), program, "9.9.9", root)
	}
	if err != nil {
		t.Fatal(err)
	}
	if files, err := filepath.Glob(filepath.Join(root, "cluster/*/testdata/9.9.9.*")); len(files) != 2 {
		t.Errorf("got the files %q, %v; want a backup and a file of the history", files, err)
	}
	checkRareFields(t, filepath.Join(root, "cluster/backup/testdata/9.9.9.backup"))
	packed, err := os.ReadFile(filepath.Join(root, "cluster/testdata/releases/9.9.9.tar.gz"))
	if err != nil {
		t.Fatal(err)
	}
	r, err := gzip.NewReader(bytes.NewReader(packed))
	if err != nil {
		t.Fatal(err)
	}
	archive, err := io.ReadAll(r)
	for _, want := range []string{"node-3/snapshots/", `"cart/schlüssel-4"`, `"later Grüße 4 🦪"`, `"user": "ann"`} {
		if err != nil || !bytes.Contains(archive, []byte(want)) {
			t.Errorf("the archive lacks %s (%v)", want, err)
		}
	}
}

// readRows returns the rows of a backup. Its stream has the name and the value of each row, each after its length.
func readRows(t *testing.T, file *backup.File, id state.ValuesID) *memvalues.Store {
	t.Helper()
	rows := &memvalues.Store{}
	err := file.Values(id, func(stream io.Reader) error {
		in := bufio.NewReader(stream)
		next := func() string {
			length, lengthErr := binary.ReadUvarint(in)
			text := make([]byte, length)
			if _, err := io.ReadFull(in, text); err != nil || lengthErr != nil {
				t.Fatal(lengthErr, err)
			}
			return string(text)
		}
		for row := next(); row != ""; row = next() {
			rows.Add([]state.ValueWrite{{Row: row, Part: next()}})
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return rows
}

// checkRareFields checks that a backup has the fields that expected.json covers only with the hash of the state.
func checkRareFields(t *testing.T, path string) {
	t.Helper()
	file, err := backup.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = file.Close() }()
	s, err := file.State(state.Stamp{}, 0)
	if err != nil {
		t.Fatal(err)
	}
	var isRestored, isUnrecorded bool
	for w := range s.Workers() {
		isRestored, isUnrecorded = isRestored || w.Lease.IsRestored, isUnrecorded || w.Class(secretClass).Unrecorded
	}
	tenant, _ := s.FirstTenant()
	keys := state.KeyReader{View: s.View, Rows: readRows(t, file, s.ValuesID())}
	timerOfParkedKey := func(key string) state.KeyTimer {
		id := state.NewKeyID(tenant.ID, cartClass, key)
		k, err := keys.Get(id)
		if k == nil || len(k.Timers) != 1 || !s.MayBeParked(id) {
			t.Fatalf("%s: got %+v, %v; want a parked key with one timer", key, k, err)
		}
		return k.Timers[0]
	}
	timerOfParkedKey("parked-2") // from the snapshots
	timerOfParkedKey("parked-4") // from the log
	imported := timerOfParkedKey("imported-4")
	stalled, isBound := s.Binding(state.NewKeyID(tenant.ID, cartClass, "stalled-4"))
	isBlocked := isBound && stalled.SeemsBlocked
	owing, _ := keys.Get(state.NewKeyID(tenant.ID, cartClass, "owing-4"))
	if owing == nil || len(owing.Timers) != 1 {
		t.Fatalf("got the key %+v, want one with a timer", owing)
	}
	failed := owing.Timers[0]
	var hasSteps, hasBatch, hasKeptError, isContinued bool
	for task := range s.TaskRuns() {
		hasSteps = hasSteps || s.CountMethodSteps(task.ID) == 3
		isContinued = isContinued || s.MustRun(task.Run).ContinuedBy() != ""
		for x := range s.MethodSteps(task.ID, 0) {
			hasKeptError = hasKeptError || x.IsKept
		}
		for x := range s.StoredChunks(task.ID, 0, 0) {
			hasBatch = hasBatch || x.Count == 2
		}
	}
	shared, _ := keys.Get(state.NewKeyID(tenant.ID, cartClass, sharedKey))
	kept, _ := keys.Get(state.NewKeyID(tenant.ID, filesClass, "kept-4"))
	held, isHeld := s.Binding(state.NewKeyID(tenant.ID, modelClass, "2.5-held-4"))
	waiting, broken := s.KeyNeed(state.NewKeyID(tenant.ID, modelClass, "70-waiting-4")), s.KeyNeed(state.NewKeyID(tenant.ID, modelClass, "1-broken-4"))
	for field, isSet := range map[string]bool{
		"DurableLog.IsOfMethod":         hasSteps,
		"DurableStep.ErrorKind":         len(failed.Steps) == 1 && failed.Steps[0].ErrorKind == state.StepUnstorable && failed.Steps[0].Turn == 1,
		"DurableStep.IsKept":            hasKeptError,
		"Run.Continuation":              isContinued,
		"Chunk.Count":                   hasBatch,
		"StoredList.FirstGeneration":    shared.List("log") != nil && shared.List("log").FirstGeneration != "",
		"StoredKey.Folder":              s.FolderOf(kept) != nil && tenant.FolderHome != "",
		"WorkerClass.Ports":             slices.ContainsFunc(slices.Collect(s.Workers()), (*state.Worker).HasPorts),
		"WorkerClass.Resource":          isHeld && s.MustWorker(held.Worker).Class(modelClass).Resource != nil,
		"Binding.Amount":                isHeld && held.Amount == 2500,
		"KeyNeed.Amount":                waiting != nil && waiting.Amount == 70_000,
		"KeyNeed.FailedOn":              broken != nil && len(broken.FailedOn) == 1,
		"KeyTimer.Calls":                len(failed.Calls) == 1,
		"Lease.IsRestored":              isRestored,
		"WorkerClass.Unrecorded":        isUnrecorded,
		"KeyTimer.CallID":               imported.CallID == importedCallID,
		"KeyTimer.WasTriedBeforeImport": imported.WasTriedBeforeImport,
		"Binding.SeemsBlocked":          isBlocked,
		"TaskRun.IsSpent":               isBlocked && s.MustTaskRun(s.MustRun(stalled.Interrupted).Tasks[0]).IsSpent,
	} {
		if !isSet {
			t.Errorf("the backup lacks %s", field)
		}
	}
}

package lab

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

func TestClockAndDiskFollowTheirFiles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		file := filepath.Join(t.TempDir(), "control")
		say := func(text string) {
			if err := writeFile(file, text); err != nil {
				t.Fatal(err)
			}
			time.Sleep(2 * controlReadInterval)
		}
		clock, disk := Clock(file), Disk(file)
		if off := time.Until(clock()); off != 0 {
			t.Errorf("without a file the clock is off by %v", off)
		}
		for _, text := range []string{"1h0m0s", "-1h0m0s"} {
			say(text)
			if off := time.Until(clock()); off.String() != text {
				t.Errorf("the control file contains %s, but the clock is off by %v", text, off)
			}
		}
		say("")
		if err := disk(); err != nil {
			t.Errorf("a write to a disk without a fault returned %v, want no error", err)
		}
		say(diskError)
		if err := disk(); !errors.Is(err, syscall.ENOSPC) {
			t.Errorf("a write to a failing disk returned %v, want ENOSPC", err)
		}
		say(diskFlaky)
		if a, b := disk(), disk(); (a == nil) == (b == nil) {
			t.Errorf("two writes to a flaky disk returned %v and %v, want one error", a, b)
		}
		say(diskSlow + "3s")
		began := time.Now()
		if err := disk(); err != nil || time.Since(began) != 3*time.Second {
			t.Errorf("a write to a slow disk returned %v after %v, want no error after 3 s", err, time.Since(began))
		}
		say(diskStall)
		time.AfterFunc(time.Minute, func() { _ = writeFile(file, "") })
		began = time.Now()
		if err := disk(); err != nil || time.Since(began) < time.Minute {
			t.Errorf("a write to a stalled disk returned %v after %v, want no error after a minute", err, time.Since(began))
		}
	})
}

func TestLinks(t *testing.T) {
	w := newLinkFaults(1)
	passes := func(from, to string) bool {
		pass, _ := w.routePacket(from, to)
		return pass
	}
	mend := w.disconnect([]string{"a", "b"}, []string{"c", "a"}, false)
	again := w.disconnect([]string{"a"}, []string{"c"}, true)
	for _, c := range []struct {
		from, to string
		want     bool
	}{{"a", "c", false}, {"c", "a", false}, {"b", "c", false}, {"b", "d", true}, {"a", "b", false}} {
		if passes(c.from, c.to) != c.want {
			t.Errorf("%s to %s: got pass %v, want %v", c.from, c.to, !c.want, c.want)
		}
	}
	mend()
	if passes("a", "c") || !passes("c", "a") || !passes("b", "c") {
		t.Error("a link that two faults cut is reconnected when one of them ends")
	}
	again()
	if !passes("a", "c") {
		t.Error("the link is still cut after both faults have ended")
	}
	well := w.degrade([]string{"a"}, 0.5, time.Second)
	lost := 0
	for range 1000 {
		if !passes("a", "b") {
			lost++
		}
	}
	if _, delay := w.routePacket("b", "a"); lost < 400 || lost > 600 || delay != time.Second {
		t.Errorf("lost %d of 1000 packets with a delay of %v, want 400 to 600 and 1 s", lost, delay)
	}
	well()
	if pass, delay := w.routePacket("a", "b"); !pass || delay != 0 {
		t.Error("packets are still lost or delayed")
	}
}

// writeJournal writes a journal of a node that has applied these log entries.
func writeJournal(t *testing.T, dir, node string, entries []*fsm.Entry) {
	t.Helper()
	add, err := Journal(dir, node)
	if err != nil {
		t.Fatal(err)
	}
	state := fsm.NewMachine().View()
	for i, e := range entries {
		add(uint64(i)+1, 1, e, state)
	}
}

const labTenant = "707d0855-80ab-4e1f-a156-f1c4546cbf52"

func registration(at state.Instant, id string) *fsm.Entry {
	cmds := []fsm.Command{{RequestId: []byte(id), Kind: &limpetv1.Command_RegisterWorker{RegisterWorker: &limpetv1.RegisterWorker{
		TenantId: labTenant, WorkerId: id, Name: "w", Actions: []string{"a:b"}, Slots: []*limpetv1.SlotRequest{{Type: "default", Units: 1}},
	}}}}
	if at == 1 {
		cmds = append([]fsm.Command{{Kind: &limpetv1.Command_Bootstrap{Bootstrap: &limpetv1.Bootstrap{
			TenantId: labTenant, TenantName: "t", ClusterId: "c", KeyId: "k", Key: []byte("k"),
		}}}}, cmds...)
	}
	return &fsm.Entry{Stamp: state.Stamp{Instant: at}, Commands: cmds}
}

func TestJournalsOfAllNodesMakeOneLog(t *testing.T) {
	dir := t.TempDir()
	a, b := registration(1, "00000000-0000-7000-8000-000000000001"), registration(2, "00000000-0000-7000-8000-000000000002")
	writeJournal(t, dir, "node-1", []*fsm.Entry{a})
	writeJournal(t, dir, "node-2", []*fsm.Entry{a, b})
	files, _ := filepath.Glob(filepath.Join(dir, "node-1-*"))
	f, err := os.OpenFile(files[0], os.O_APPEND|os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	_, _ = f.WriteString("torn")
	_ = f.Close()
	log, hashes, err := readJournals(dir)
	if err != nil || len(log) != 2 || len(hashes) != 2 {
		t.Fatalf("the journals contain %d entries and %d hashes (error: %v), want 2 of each", len(log), len(hashes), err)
	}
	h := history.NewRecorder()
	if err := newReplayer(h).replayLog(log); err != nil {
		t.Fatal(err)
	}
	leases := 0
	for _, e := range h.History() {
		if e.Kind == history.Lease && e.Tenant == labTenant {
			leases++
		}
	}
	if leases != 2 {
		t.Errorf("got %d lease events, want one for each of the two workers", leases)
	}
	writeJournal(t, dir, "node-3", []*fsm.Entry{b})
	if _, _, err := readJournals(dir); err == nil || !strings.Contains(err.Error(), "node-3") {
		t.Errorf("two different entries with the same index returned %v, want an error that names node-3", err)
	}
}

// Nodes move old finished runs from the state to files. The lab must not count these runs as lost.
func TestRunsThatLeftTheStateAreKept(t *testing.T) {
	const run, flow, version = "00000000-0000-7000-8000-000000000001", "00000000-0000-7000-8000-000000000002", "00000000-0000-7000-8000-000000000003"
	def, err := proto.Marshal(&limpetv1.WorkflowDefinition{Name: "w", Tasks: []*limpetv1.TaskDefinition{{Name: "a", Action: "w:a"}}})
	if err != nil {
		t.Fatal(err)
	}
	first := registration(1, "00000000-0000-7000-8000-000000000004")
	first.Commands = append(first.Commands,
		&limpetv1.Command{Kind: &limpetv1.Command_PutWorkflow{PutWorkflow: &limpetv1.PutWorkflow{TenantId: labTenant, WorkflowId: flow, VersionId: version, Definition: def}}},
		&limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: &limpetv1.TriggerRuns{TenantId: labTenant, Runs: []*limpetv1.RunSpec{{
			RunId: run, Workflow: "w", Metadata: []byte(`{"` + callMetadataKey + `":"c/1"}`),
		}}}}},
		&limpetv1.Command{Kind: &limpetv1.Command_CancelTasks{CancelTasks: &limpetv1.CancelTasks{TenantId: labTenant, Ids: []string{run}}}},
	)
	var log []logRecord
	for i, e := range []*fsm.Entry{first, {Stamp: state.Stamp{Instant: state.Instant(time.Hour)}}} {
		data, err := e.Encode()
		if err != nil {
			t.Fatal(err)
		}
		log = append(log, logRecord{index: uint64(i) + 1, term: 1, data: data})
	}
	h := history.NewRecorder()
	r := newReplayer(h)
	if err := r.replayLog(log); err != nil {
		t.Fatal(err)
	}
	if _, there := r.machine.View().Run(run); there {
		t.Fatal("the run is still in memory, so this test can't show that archived runs are kept")
	}
	if runs, open := r.recordFinalState(); runs != 1 || open != 0 {
		t.Errorf("%d runs are kept and %d of them are open, want 1 and 0", runs, open)
	}
	if e := h.History()[len(h.History())-1]; e.Kind != history.InFinalState || e.Run != run || e.Status != history.Cancelled || e.Call != "c/1" {
		t.Errorf("the last event is %+v, want the cancelled run with the call c/1", e)
	}
}

// A node whose disk fails may not record that it is no longer the leader. So the chart must end its time as the leader
// when another node is elected.
func TestTheChartShowsOneLeader(t *testing.T) {
	h := history.History{
		{At: time.Second, Kind: history.Leader, Node: "node-1", Term: 2},
		{At: 4 * time.Second, Kind: history.Leader, Node: "node-2", Term: 3},
	}
	if bars := nodeRow("node-1", h, 10).Bars; len(bars) != 1 || bars[0].Style != "leads" || bars[0].To != 4 {
		t.Errorf("node-1 has %v, want that it leads to 4 s", bars)
	}
}

func TestThePageShowsErrors(t *testing.T) {
	h := history.History{
		{At: 0, Kind: history.NodeStart, Node: "node-1"},
		{At: time.Second, Kind: history.Leader, Node: "node-1", Term: 2},
		{At: 2 * time.Second, Kind: history.FaultBegin, Op: "node <killed>", Call: "f1", Detail: "node-1", Since: 2 * time.Second},
		{At: 2 * time.Second, Kind: history.NodeStop, Node: "node-1", Detail: "exit -1", Cause: syscall.SIGKILL.String()},
		{At: 5 * time.Second, Kind: history.FaultEnd, Op: "node <killed>", Call: "f1"},
	}
	l := &Lab{history: history.NewRecorder(), nodes: []*node{{name: "node-1"}}}
	r := l.newReport(Scenario{Name: "random"}, h, nil)
	if text := string(htmlPage(r)); !strings.Contains(text, "nothing was violated") || strings.Contains(text, "<killed>") || !strings.Contains(text, "leads in term 2") ||
		!strings.Contains(text, "exit -1, stopped by the lab") {
		t.Errorf("page: %s", text)
	}
	if text := string(htmlPage(r)); strings.Contains(text, "This machine") {
		t.Errorf("the page says that this machine was late, although it never was: %s", text)
	}
	r.Errors = []string{"the moon <fell>"}
	r.Late = r.Late.add(lateAfter).add(2 * time.Second)
	if text := string(htmlPage(r)); !strings.Contains(text, "the moon &lt;fell&gt;") || !strings.Contains(text, "Broken") || !strings.Contains(text, "late 1 times, once by 2s") {
		t.Errorf("page: %s", text)
	}
}

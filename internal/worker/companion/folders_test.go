package companion

import (
	"context"
	"encoding/json"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/internal/worker/workerdisk"
)

const testHome = "11111111-1111-1111-1111-111111111111"

// folderNode stores the folders of one disk. The keys "stale", "lost" and "refused" have these outcomes.
type folderNode struct {
	limpetv1.UnimplementedMemberServer

	addr, path, disk string
	outages          atomic.Int32 // the number of calls that still fail
	exits, waits     atomic.Int32
	folders          sync.Map // IDs by key
}

func startFolderNode(t *testing.T) *folderNode {
	t.Helper()
	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	must(t, err)
	n := &folderNode{addr: listener.Addr().String(), path: t.TempDir()}
	disk, err := workerdisk.Open(n.path, workerdisk.Config{})
	must(t, err)
	n.disk = disk.ID()
	server := grpc.NewServer()
	limpetv1.RegisterMemberServer(server, n)
	go func() { _ = server.Serve(listener) }()
	t.Cleanup(server.Stop)
	return n
}

func (n *folderNode) admit(ctx context.Context, workerID string) error {
	headers, _ := metadata.FromIncomingContext(ctx)
	if workerID != "w" || !slices.Equal(headers["authorization"], []string{"bearer token"}) || !slices.Equal(headers[limpetv1.HeaderIncarnation], []string{"i"}) {
		return status.Error(codes.PermissionDenied, "unknown caller")
	}
	if n.outages.Add(-1) >= 0 {
		return status.Error(codes.Unavailable, "no leader")
	}
	return nil
}

func (n *folderNode) GetFolder(ctx context.Context, request *limpetv1.GetFolderRequest) (*limpetv1.GetFolderResponse, error) {
	key := request.GetKey().GetKey()
	response := &limpetv1.GetFolderResponse{Home: testHome, IsStale: key == "stale", Disk: n.disk, Hard: true}
	if id, ok := n.folders.Load(key); ok {
		response.FolderId, _ = id.(string)
	}
	switch key {
	case "lost":
		response.FolderId = "elsewhere"
	case "refused":
		return nil, status.Error(codes.NotFound, "unknown worker")
	}
	return response, n.admit(ctx, request.GetWorkerId())
}

func (n *folderNode) PutFolder(ctx context.Context, request *limpetv1.PutFolderRequest) (*limpetv1.PutFolderResponse, error) {
	if change := request.GetChange(); change.GetOperation() == limpetv1.FolderChange_CREATE {
		n.folders.Store(request.GetKey().GetKey(), change.GetFolderId())
	} else if strings.Contains(change.GetHolder(), "coder-1") {
		n.waits.Add(1)
	}
	return &limpetv1.PutFolderResponse{}, n.admit(ctx, request.GetWorkerId())
}

func (n *folderNode) CheckFolders(ctx context.Context, request *limpetv1.CheckFoldersRequest) (*limpetv1.CheckFoldersResponse, error) {
	return &limpetv1.CheckFoldersResponse{Home: testHome}, n.admit(ctx, request.GetWorkerId())
}

func (n *folderNode) ReportExit(context.Context, *limpetv1.ReportExitRequest) (*limpetv1.ReportExitResponse, error) {
	n.exits.Add(1)
	return &limpetv1.ReportExitResponse{}, nil
}

// startCompanion starts a companion with the node's disk, and registers its worker.
func (n *folderNode) startCompanion(t *testing.T, change func(*config)) *library {
	t.Helper()
	cfg := config{
		Addresses: []string{deadNode}, Token: "token", Incarnation: "i",
		Disk: &diskSettings{Path: n.path, WorkerName: "coder-1", Classes: []folderClass{{"work", true}}},
	}
	if change != nil {
		change(&cfg)
	}
	l := start(t, cfg)
	t.Cleanup(func() {
		l.hasEnded.Store(true)
		must(t, <-l.result)
	})
	must(t, l.in.Encode(update{Worker: "w", Node: n.addr}))
	return l
}

func (l *library) send(t *testing.T, line string) {
	t.Helper()
	must(t, l.in.Encode(json.RawMessage(line)))
}

func (l *library) next(isWanted func(message) bool) message {
	for {
		if m := <-l.messages; isWanted(m) {
			return m
		}
	}
}

func (l *library) nextAnswer() answer {
	return *l.next(func(m message) bool { return m.Answer != nil }).Answer
}

// open opens a folder whose fence is its ID.
func (l *library) open(t *testing.T, id int64, key string) answer {
	t.Helper()
	must(t, l.in.Encode(update{Open: &folderRequest{ID: id, Space: "work", Key: key, Fence: id}}))
	return l.nextAnswer()
}

// endParent ends the worker's process, and waits for the companion.
func (l *library) endParent(t *testing.T) {
	t.Helper()
	l.hasEnded.Store(true)
	must(t, <-l.result)
	l.result <- nil
}

func wantAnswer(t *testing.T, got answer, want string) {
	t.Helper()
	if got.Path != "" {
		got.Path = "P"
	}
	if got.Error != "" && strings.Contains(want, `"error"`) {
		got.Error = "E"
	}
	if text, _ := json.Marshal(got); string(text) != want {
		t.Fatalf("got answer %s, want %s", text, want)
	}
}

func TestLinesOfAFolder(t *testing.T) {
	node := startFolderNode(t)
	node.outages.Store(2)
	l := node.startCompanion(t, nil)
	if hello := <-l.messages; hello.Disk != node.disk || hello.Name == "" {
		t.Fatalf("got %+v, want a name and the disk %s", hello, node.disk)
	}
	l.send(t, `{"open": {"id": 0, "space": "work", "key": "k", "fence": 1}}`)
	first := l.nextAnswer()
	wantAnswer(t, first, `{"id":0,"path":"P","is_new":true}`)
	l.send(t, `{"loaded": 0}`)
	wantAnswer(t, l.nextAnswer(), `{"id":0}`)

	l.send(t, `{"open": {"id": 1, "space": "work", "key": "k", "fence": 2}}`)
	testkit.WaitFor(t, "the report of the lock's holder", func() bool { return node.waits.Load() > 0 })
	l.send(t, `{"close": 1}`)
	l.send(t, `{"open": {"id": 2, "space": "work", "key": "k", "fence": 9007199254740991}}`)
	l.send(t, `{"close": 77}`)
	l.send(t, `{"loaded": 77}`)
	wantAnswer(t, l.open(t, 3, "stale"), `{"id":3,"is_stale":true}`)
	wantAnswer(t, l.open(t, 4, "lost"), `{"id":4,"error":"E","is_final":true}`)
	wantAnswer(t, l.open(t, 5, "refused"), `{"id":5,"error":"E","is_final":false}`)
	l.send(t, `{"close": 0}`)
	second := l.nextAnswer()
	if wantAnswer(t, second, `{"id":2,"path":"P","is_new":false}`); second.Path != first.Path {
		t.Errorf("got paths %s and %s", first.Path, second.Path)
	}
}

func TestEndOfTheWorkerClosesItsFolders(t *testing.T) {
	for isDiskOnly, wantExits := range map[bool]int32{false: 1, true: 0} {
		node := startFolderNode(t)
		l := node.startCompanion(t, func(cfg *config) { cfg.IsDiskOnly = isDiskOnly })
		l.open(t, 1, "kept")
		l.send(t, `{"loaded": 1}`)
		l.nextAnswer()
		half := l.open(t, 2, "half a clone")
		l.endParent(t)
		testkit.WaitFor(t, "half a clone to be discarded", func() bool {
			_, err := os.Stat(half.Path)
			return err != nil
		})
		wantAnswer(t, node.startCompanion(t, nil).open(t, 3, "kept"), `{"id":3,"path":"P","is_new":false}`)
		if got := node.exits.Load(); got != wantExits {
			t.Errorf("disk_only %v: got %d reports of the exit, want %d", isDiskOnly, got, wantExits)
		}
	}
}

func TestRestartedCompanionLocksTheFoldersAgain(t *testing.T) {
	node := startFolderNode(t)
	dead, err := workerdisk.Open(node.path, workerdisk.Config{Classes: map[string]bool{"work": true}, Cluster: emptyCluster{}, SkipsSync: true})
	must(t, err)
	var folders []folderRequest
	for id := range int64(50) {
		folder, err := dead.OpenFolder(t.Context(), "work", strconv.FormatInt(id, 10), id)
		must(t, err)
		folders = append(folders, folderRequest{id, "work", strconv.FormatInt(id, 10), id, folder.Path})
	}
	dead.Kill()
	must(t, os.Remove(folders[7].Path))

	l := node.startCompanion(t, func(cfg *config) { cfg.Folders = folders })
	l.send(t, `{"open": {"id": 100, "space": "work", "key": "49", "fence": 100}}`)
	if lost := *l.next(func(m message) bool { return m.Lost != nil }).Lost; lost != 7 {
		t.Errorf("got the lost folder %d, want 7", lost)
	}
	l.send(t, `{"loaded": 7}`)
	wantAnswer(t, l.nextAnswer(), `{"id":7,"error":"E","is_final":false}`)
	l.send(t, `{"loaded": 49}`)
	wantAnswer(t, l.nextAnswer(), `{"id":49}`)
	l.send(t, `{"close": 49}`)
	wantAnswer(t, l.nextAnswer(), `{"id":100,"path":"P","is_new":false}`)
	if _, err := os.Stat(folders[0].Path); err != nil {
		t.Errorf("a folder was discarded during its first load: %v", err)
	}
}

func TestEmptiedDiskKeepsItsIDInTheNextCompanion(t *testing.T) {
	node := startFolderNode(t)
	first := <-node.startCompanion(t, nil).messages
	node.path = t.TempDir() // the first companion still runs, and would write the ID again
	second := <-node.startCompanion(t, func(cfg *config) { cfg.Resume = first.Resume }).messages
	afterRestart := <-node.startCompanion(t, nil).messages
	if second.Disk != first.Disk || afterRestart.Disk != first.Disk {
		t.Errorf("got the IDs %s and %s, want %s", second.Disk, afterRestart.Disk, first.Disk)
	}
}

// emptyCluster has no folders.
type emptyCluster struct{ workerdisk.Cluster }

func (emptyCluster) GetFolder(context.Context, *limpetv1.GetFolderRequest) (*limpetv1.GetFolderResponse, error) {
	return &limpetv1.GetFolderResponse{Home: testHome}, nil
}

func TestBrokenDiskIsReportedAndTriedAgain(t *testing.T) {
	node := startFolderNode(t)
	idFile := filepath.Join(node.path, "disk-id")
	must(t, os.WriteFile(idFile, nil, 0o600))
	l := node.startCompanion(t, nil)
	if hello := <-l.messages; hello.Disk != "" || !strings.Contains(hello.DiskError, idFile) || hello.Name == "" {
		t.Fatalf("got %+v, want a name and an error", hello)
	}
	wantAnswer(t, l.open(t, 1, "k"), `{"id":1,"error":"E","is_final":false}`)
	must(t, os.WriteFile(idFile, []byte(node.disk), 0o600))
	wantAnswer(t, l.open(t, 2, "k"), `{"id":2,"path":"P","is_new":true}`)
}

func TestDiskLogsThroughTheLibrary(t *testing.T) {
	node := startFolderNode(t)
	l := node.startCompanion(t, func(cfg *config) { cfg.Disk.Classes[0].IsHard = false })
	old := l.open(t, 1, "k")
	l.send(t, `{"loaded": 1}`)
	l.nextAnswer()
	l.send(t, `{"close": 1}`)
	node.folders.Clear()
	l.send(t, `{"open": {"id": 2, "space": "work", "key": "k", "fence": 2}}`)
	if info := l.next(func(m message) bool { return m.Info != "" }).Info; !strings.Contains(info, old.Path) {
		t.Errorf("got %q, want the path of the outdated folder", info)
	}
}

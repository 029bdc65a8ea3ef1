package workerdisk

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/text/naming"
)

const (
	soft, hard = "Cache", "Work"
	firstHome  = "11111111-1111-1111-1111-111111111111"
	secondHome = "11112222-2222-2222-2222-222222222222" // it shares the directory of its short paths
	largeDisk  = 1 << 40
)

var errDown = errors.New("no node answers")

type keyName struct{ space, key string }

type storedFolder struct {
	id, disk string
	fence    int64
	isHard   bool
}

// cluster has the rules of the state machine for folders.
type cluster struct {
	mu          sync.Mutex
	home        string
	lastFence   int64
	fences      map[keyName]int64
	folders     map[keyName]storedFolder
	deleted     []storedFolder
	era         int64
	deletedKeys []*limpetv1.DeletedKey
	holders     []string // of all WAIT changes
	changes     []limpetv1.FolderChange_Operation
	// needsLongPath is part of each answer to GET. If hasOtherDisks is set, DECLINE takes the key away.
	needsLongPath, hasOtherDisks bool
	// shortage is from the latest report.
	shortage limpetv1.DiskSpace_Shortage
	// before and after run around each call, with GET, CHECK or the name of the operation. An error fails the call.
	before, after func(call string) error
}

func newCluster() *cluster {
	return &cluster{home: firstHome, fences: map[keyName]int64{}, folders: map[keyName]storedFolder{}}
}

// bind raises the fence of a key, as an assignment to a worker does.
func (c *cluster) bind(space, key string) int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.lastFence++
	c.fences[keyName{space, key}] = c.lastFence
	return c.lastFence
}

func (c *cluster) deleteKey(space, key string) {
	c.mu.Lock()
	c.deleted = append(c.deleted, c.folders[keyName{space, key}])
	c.mu.Unlock()
	c.forget(space, key)
}

// recordDeletion deletes a key without naming any of its folders.
func (c *cluster) recordDeletion(space, key string) {
	fence := c.bind(space, key)
	c.forget(space, key)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.deletedKeys = append(c.deletedKeys, &limpetv1.DeletedKey{Hash: naming.HashKey(space, key), Fence: fence})
}

func (c *cluster) forget(space, key string) {
	c.bind(space, key)
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.folders, keyName{space, key})
}

func (c *cluster) serve(call string, apply func() error) error {
	if c.before != nil {
		if err := c.before(call); err != nil {
			return err
		}
	}
	c.mu.Lock()
	err := apply()
	c.mu.Unlock()
	if err == nil && c.after != nil {
		err = c.after(call)
	}
	return err
}

// failing returns a hook that fails the calls with this name.
func failing(name string) func(string) error {
	return func(call string) error {
		if call == name {
			return errDown
		}
		return nil
	}
}

// worker is a process with a disk, and its connection to a cluster.
type worker struct {
	*Disk

	tb      testing.TB
	cluster *cluster
	log     lockedBuffer
	// freeBytes is 0 for plenty of space.
	freeBytes atomic.Int64
}

func (c *cluster) start(tb testing.TB, path string, options ...func(*Config)) *worker {
	tb.Helper()
	w := &worker{tb: tb, cluster: c}
	cfg := Config{
		Holder: "a worker", Classes: map[string]bool{soft: false, hard: true}, Cluster: w, SkipsSync: true,
		Logger: slog.New(slog.NewTextHandler(&w.log, nil)), SkipsProbe: true,
		Usage: func() Usage { return Usage{FreeBytes: cmp.Or(w.freeBytes.Load(), largeDisk), TotalBytes: largeDisk} },
	}
	for _, option := range options {
		option(&cfg)
	}
	var err error
	w.Disk, err = Open(path, cfg)
	must(tb, err)
	tb.Cleanup(w.Kill)
	return w
}

func (w *worker) GetFolder(_ context.Context, request *limpetv1.GetFolderRequest) (response *limpetv1.GetFolderResponse, err error) {
	c, name := w.cluster, keyName{request.GetKey().GetSpace(), request.GetKey().GetKey()}
	err = c.serve("GET", func() error {
		f := c.folders[name]
		response = &limpetv1.GetFolderResponse{Home: c.home, FolderId: f.id, Disk: f.disk, Fence: f.fence, Hard: f.isHard, NeedsLongPath: c.needsLongPath}
		c.shortage = request.GetDiskSpace().GetShortage()
		if c.fences[name] != request.GetKey().GetFence() {
			response = &limpetv1.GetFolderResponse{IsStale: true}
		}
		return nil
	})
	return response, err
}

func (w *worker) PutFolder(_ context.Context, request *limpetv1.PutFolderRequest) (*limpetv1.PutFolderResponse, error) {
	c, name, change := w.cluster, keyName{request.GetKey().GetSpace(), request.GetKey().GetKey()}, request.GetChange()
	response := &limpetv1.PutFolderResponse{}
	return response, c.serve(change.GetOperation().String(), func() error {
		if response.IsStale = c.fences[name] != request.GetKey().GetFence(); response.IsStale {
			return nil
		}
		c.changes = append(c.changes, change.GetOperation())
		old, exists := c.folders[name]
		reported := storedFolder{change.GetFolderId(), w.ID(), c.fences[name], w.cfg.Classes[name.space]}
		isSame := old.id == reported.id && old.disk == reported.disk
		switch operation := change.GetOperation(); {
		case operation == limpetv1.FolderChange_WAIT:
			c.holders = append(c.holders, change.GetHolder())
		case operation == limpetv1.FolderChange_DECLINE && old.id == reported.id && !old.isHard && c.shortage != limpetv1.DiskSpace_NONE:
			delete(c.folders, name)
			response.IsStale = c.hasOtherDisks
		case operation == limpetv1.FolderChange_DROP && old.id == reported.id && !old.isHard:
			delete(c.folders, name)
		case operation == limpetv1.FolderChange_KEEP && isSame, operation == limpetv1.FolderChange_CREATE && (isSame || !exists):
			c.folders[name] = reported
		default:
			w.tb.Errorf("got the change %v, but the cluster has %+v", change, old)
		}
		return nil
	})
}

func (w *worker) CheckFolders(_ context.Context, request *limpetv1.CheckFoldersRequest) (*limpetv1.CheckFoldersResponse, error) {
	const limit = 1000
	c, response := w.cluster, &limpetv1.CheckFoldersResponse{}
	return response, c.serve("CHECK", func() error {
		if len(request.GetFolders()) > limit || len(request.GetRemoved()) > limit {
			w.tb.Error("a request has too many folders")
		}
		response.Home, response.Era, c.shortage = c.home, c.era, request.GetDiskSpace().GetShortage()
		for _, k := range c.deletedKeys {
			if request.DeletedAfter != nil && k.GetFence() > request.GetDeletedAfter() && len(response.DeletedKeys) < limit {
				response.DeletedKeys = append(response.DeletedKeys, k)
			}
		}
		if request.GetHome() == c.home {
			c.deleted = slices.DeleteFunc(c.deleted, func(f storedFolder) bool { return f.disk == w.ID() && slices.Contains(request.GetRemoved(), f.id) })
			for _, local := range request.GetFolders() {
				if f := c.folders[keyName{local.GetSpace(), local.GetKey()}]; f.id != local.GetFolderId() || f.disk != w.ID() {
					response.NotCurrent = append(response.NotCurrent, local.GetFolderId())
				}
			}
		}
		for _, f := range c.deleted {
			if f.disk == w.ID() && len(response.Deleted) < limit {
				response.Deleted = append(response.Deleted, f.id)
			}
		}
		return nil
	})
}

// tryOpen opens a key's folder with a new fence.
func (w *worker) tryOpen(space, key string) (*Folder, error) {
	return w.OpenFolder(w.tb.Context(), space, key, w.cluster.bind(space, key))
}

func (w *worker) open(space, key string) *Folder {
	w.tb.Helper()
	f, err := w.tryOpen(space, key)
	must(w.tb, err)
	return f
}

// use runs one instance that expects a text in its folder, or a new folder for "", and leaves another text. It returns the path.
func (w *worker) use(space, key, want, leave string) string {
	w.tb.Helper()
	f := w.open(space, key)
	defer f.Close()
	wantText(w.tb, f, want)
	must(w.tb, f.Loaded(w.tb.Context()))
	writeText(w.tb, f.Path, leave)
	return f.Path
}

// keyDirOf returns the directory with the records of a key in the first home.
func (w *worker) keyDirOf(space, key string) string {
	return keyDir{w.Disk, firstHome, naming.HashKey(space, key)}.path()
}

// recordOf returns the path of the record of the key k's folder at path.
func (w *worker) recordOf(space, path string) string {
	return filepath.Join(w.keyDirOf(space, "k"), filepath.Base(path)+recordSuffix)
}

func (w *worker) sweep() {
	w.tb.Helper()
	must(w.tb, w.Sweep(w.tb.Context()))
}

func wantText(tb testing.TB, f *Folder, want string) {
	tb.Helper()
	entries, err := os.ReadDir(f.Path)
	must(tb, err)
	if got := readText(f.Path); got != want || f.IsNew != (want == "") || (f.IsNew && len(entries) > 0) {
		tb.Fatalf("got text %q, IsNew %v and entries %v, want text %q", got, f.IsNew, entries, want)
	}
}

func readText(folder string) string {
	text, _ := os.ReadFile(filepath.Join(folder, "text"))
	return string(text)
}

func writeText(tb testing.TB, folder, text string) {
	tb.Helper()
	must(tb, os.WriteFile(filepath.Join(folder, "text"), []byte(text), 0o600))
}

// wantTexts compares the texts in all folders below root, including the trash.
func wantTexts(tb testing.TB, root string, want ...string) {
	tb.Helper()
	var got []string
	must(tb, filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
		if err == nil && entry.Name() == "text" {
			got = append(got, readText(filepath.Dir(path)))
		}
		return err
	}))
	if slices.Sort(got); !slices.Equal(got, slices.Sorted(slices.Values(want))) {
		tb.Fatalf("got texts %q, want %q", got, want)
	}
}

// wantNoKeys checks that the first home has only an empty trash.
func wantNoKeys(tb testing.TB, root string) {
	tb.Helper()
	keys, _ := filepath.Glob(filepath.Join(root, firstHome, "[0-9a-f]*"))
	trash, _ := filepath.Glob(filepath.Join(root, firstHome, trashName, "*"))
	folders, _ := filepath.Glob(filepath.Join(shortPathsOf(root, firstHome), "*"))
	if len(keys)+len(trash)+len(folders) > 0 {
		tb.Fatalf("the disk still has %v, %v and %v", keys, trash, folders)
	}
}

func wantError(tb testing.TB, got, want error) {
	tb.Helper()
	if !errors.Is(got, want) {
		tb.Fatalf("got error %v, want %v", got, want)
	}
}

func clone(tb testing.TB, root string) string {
	tb.Helper()
	path := filepath.Join(tb.TempDir(), "clone")
	must(tb, os.CopyFS(path, os.DirFS(root)))
	return path
}

func must(tb testing.TB, err error) {
	tb.Helper()
	if err != nil {
		tb.Fatal(err)
	}
}

type lockedBuffer struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (b *lockedBuffer) Write(data []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(data)
}

func (b *lockedBuffer) count(text string) int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return strings.Count(b.text.String(), text)
}

package sim

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/worker/workerdisk"
	"github.com/limpet-dev/limpet/transport/class"
)

// This file opens and closes folders as the libraries do, with the product's package workerdisk. Each load and each method appends
// a line to the folder's only file, so the lines that an instance finds show which instances had the folder before.

const linesFile = "lines"

// processDisk is the access of one worker process to its volume.
type processDisk struct {
	*workerdisk.Disk

	volume string

	// mu also orders the events about folders before the kill of the process, which releases its locks.
	mu        sync.Mutex
	isKilled  bool
	instances []*folderInstance // the instances that aren't closed, the oldest first
	count     int
}

// folderInstance is the part of an instance that has the folder. processDisk.mu guards its fields.
type folderInstance struct {
	id, key   string
	fence     int64
	loadEnded chan struct{}

	folder   *workerdisk.Folder // nil until it is open
	users    int                // the number of attempts that use the instance, or wait for its load
	isLoaded bool
	isGone   bool // no further attempt gets the instance, and it closes after its last user
}

// openDisk opens the volume of a new process, and cleans it up until the process ends.
func (in *workerProcess) openDisk() {
	w, isHard := in.world, in.plan.Folder == history.Hard
	volume := w.volumes.of(in.host)
	w.volumes.mu.Lock() // otherwise, Open could wait for another process while the caller holds a mutex
	disk, err := workerdisk.Open(w.volumes.path(volume), workerdisk.Config{
		Holder: in.name, Classes: map[string]bool{keySpace: isHard}, Cluster: folderCalls{in}, SkipsSync: true, SkipsProbe: true,
		Usage: func() workerdisk.Usage { return w.volumes.usage(volume, isHard) },
	})
	w.volumes.mu.Unlock()
	if err != nil {
		panic(err)
	}
	in.disk = &processDisk{Disk: disk, volume: volume}
	w.background.Go(func() { disk.Run(in.ctx) })
	w.background.Go(func() {
		for sleep(in.ctx, w.drawDurationBetween(0, 3*time.Second)) == nil && in.waitThawed() {
			in.cancelStaleAttempts()
			in.closeStaleInstances()
			if w.chance(0.5) {
				_ = disk.Sweep(in.ctx) // Run would wait longer than a scenario lasts
			}
		}
		in.killDisk()
	})
}

func (in *workerProcess) diskID() string {
	if in.disk == nil {
		return ""
	}
	return in.disk.ID()
}

// killDisk releases the locks of a process that has ended, and leaves its folders as they are.
func (in *workerProcess) killDisk() {
	d := in.disk
	if d == nil {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, x := range d.instances {
		in.recordFolder(x, history.Event{Kind: history.FolderClosed, Cause: history.Killed})
	}
	d.isKilled, d.instances = true, nil
	d.Kill()
}

// recordFolder adds an instance to an event, and records the event.
func (in *workerProcess) recordFolder(x *folderInstance, e history.Event) {
	if e.Folder == nil {
		e.Folder = &history.Folder{}
	}
	e.Folder.Volume, e.Folder.Disk = in.disk.volume, in.disk.ID()
	e.Incarnation, e.Call, e.Key, e.Fence, e.Strategy = in.name, x.id, keySpace+"/"+x.key, x.fence, in.plan.Folder
	in.world.recorder.Add(e)
}

// dropInstances closes the instances for which matches returns true, each after its last user. The function runs under the disk's mutex.
func (in *workerProcess) dropInstances(matches func(*folderInstance) bool) {
	d := in.disk
	d.mu.Lock()
	defer d.mu.Unlock()
	var open []*folderInstance
	for _, x := range d.instances {
		if x.isGone = matches(x) || x.isGone; !x.isGone || x.users > 0 {
			open = append(open, x)
		} else if x.folder != nil {
			in.recordFolder(x, history.Event{Kind: history.FolderClosed})
			x.folder.Close()
		}
	}
	d.instances = open
}

// cancelStaleAttempts cancels the calls whose cancellation was lost with a stream, because they would keep their folder locked. The
// libraries find these calls with FindStaleAttempts.
func (in *workerProcess) cancelStaleAttempts() {
	in.mu.Lock()
	running := slices.Collect(maps.Keys(in.executions))
	in.mu.Unlock()
	v := in.world.observer.latest().view
	for _, b := range running {
		t, isKnown := v.TaskRun(state.TaskRunID(b.key.task))
		if isCurrent := isKnown && t.Status.Held() && t.Attempt == b.key.number; !isCurrent && isMethod(b.action) {
			b.cancel()
		}
	}
}

// closeStaleInstances closes the instances whose key has left without a free run. The libraries learn that from FindStaleKeys.
func (in *workerProcess) closeStaleInstances() {
	id := state.WorkerID(in.workerID())
	in.dropInstances(func(x *folderInstance) bool {
		v := in.world.observer.latest().view
		w, isKnown := v.Worker(id)
		return !isKnown || !fsm.HoldsKey(v, w, storedKeyID(x.key), x.fence)
	})
}

// useFolder finds or loads the instance for the fence of a call, and appends a line to the folder. If the class has no folder, it does nothing.
// If ok is true, the caller must call release when the method has ended. Otherwise, b.folderError is set.
func (b *execution) useFolder() (release func(), ok bool) {
	if b.disk == nil {
		return func() {}, true
	}
	var err error
	key, fence := b.metadata()[limpetv1.MetadataPinKey], b.beginEvent().Fence
	b.dropInstances(func(x *folderInstance) bool { return x.key == key && x.fence < fence })
	x, isNew := b.joinInstance(key, fence)
	release = func() {
		b.dropInstances(func(other *folderInstance) bool {
			if other == x {
				x.users--
			}
			return false
		})
	}
	if isNew {
		err = b.loadFolder(x)
		b.disk.mu.Lock()
		x.isLoaded, x.isGone = err == nil, x.isGone || err != nil
		b.disk.mu.Unlock()
		close(x.loadEnded)
	}
	select {
	case <-x.loadEnded:
		if err == nil && !x.isLoaded {
			err = errLoadFailed
		}
	case <-b.ctx.Done():
		err = b.ctx.Err()
	}
	if err == nil {
		err = b.appendLine(x, fmt.Sprint(b.key.task, "/", b.key.number), b.event(history.FolderWritten))
	}
	if b.folderError = err; err != nil {
		release()
	}
	return release, err == nil
}

// joinInstance adds a user to the instance with a key and a fence. If isNew is true, the caller must load the instance.
func (in *workerProcess) joinInstance(key string, fence int64) (x *folderInstance, isNew bool) {
	d := in.disk
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, x := range d.instances {
		if x.key == key && x.fence == fence && !x.isGone {
			x.users++
			return x, false
		}
	}
	d.count++
	x = &folderInstance{id: fmt.Sprint(in.name, "#", d.count), key: key, fence: fence, users: 1, loadEnded: make(chan struct{})}
	d.instances = append(d.instances, x)
	in.recordFolder(x, history.Event{Kind: history.FolderRequested})
	return x, true
}

var errLoadFailed = errors.New("the hook load has failed")

// loadFolder opens the folder of a new instance, and runs the hook load, which writes a line at its start and at its end.
func (b *execution) loadFolder(x *folderInstance) error {
	w := b.world
	folder, err := b.disk.OpenFolder(b.ctx, keySpace, x.key, x.fence)
	if errors.Is(err, workerdisk.ErrHardFolderLost) {
		b.recordFolder(x, history.Event{Kind: history.FolderRefused, Detail: err.Error()})
		if w.faultsEnded.Load() || w.chance(0.4) {
			w.background.Go(func() { w.forgetFolder("c1", storedKeyID(x.key)) })
		}
	}
	if err != nil {
		return err
	}
	b.disk.mu.Lock()
	if x.folder = folder; !b.disk.isKilled {
		b.recordFolder(x, history.Event{Kind: history.FolderOpened, Folder: &history.Folder{IsNew: folder.IsNew, Lines: w.readFolder(folder.Path)}})
	}
	b.disk.mu.Unlock()
	if err := b.appendLine(x, x.id, history.Event{Kind: history.FolderWritten}); err != nil {
		return err
	}
	if w.killsDuringLoad.Load() && w.chance(0.4) {
		b.crashAndRestart()
	}
	if sleep(b.ctx, w.drawDurationBetween(0, 200*time.Millisecond)) != nil || !b.waitThawed() || (!w.faultsEnded.Load() && !w.volumes.isProbed.Load() && w.chance(0.08)) {
		return errLoadFailed
	}
	if err := b.appendLine(x, "loaded", history.Event{Kind: history.FolderWritten}); err != nil || !folder.IsNew {
		return err
	}
	b.recordFolder(x, history.Event{Kind: history.FolderLoaded})
	if err = folder.Loaded(b.ctx); err == nil {
		b.recordFolder(x, history.Event{Kind: history.FolderConfirmed})
	}
	return err
}

// appendLine appends a line to the folder of an instance, and records it with the event e.
func (in *workerProcess) appendLine(x *folderInstance, line string, e history.Event) error {
	in.disk.mu.Lock()
	defer in.disk.mu.Unlock()
	if in.disk.isKilled {
		return workerdisk.ErrKilled
	}
	file, err := os.OpenFile(filepath.Join(x.folder.Path, linesFile), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err == nil {
		_, err = file.WriteString(line + "\n")
		err = errors.Join(err, file.Close())
	}
	if err != nil {
		in.world.fail("instance %s can't write to its folder: %v", x.id, err)
		return err
	}
	e.Detail = line
	in.recordFolder(x, e)
	return nil
}

// readFolder returns the lines of a folder. It fails the scenario if the folder has other files.
func (w *world) readFolder(path string) []string {
	entries, err := os.ReadDir(path)
	var text []byte
	if len(entries) > 0 {
		text, err = os.ReadFile(filepath.Join(path, linesFile))
	}
	if err != nil || len(entries) > 1 {
		w.fail("the folder %s contains %v: %v", path, entries, err)
	}
	return strings.Fields(string(text))
}

// folderCalls implements [workerdisk.Cluster] for a worker process.
type folderCalls struct{ in *workerProcess }

// GetFolder implements [workerdisk.Cluster].
func (c folderCalls) GetFolder(ctx context.Context, r *limpetv1.GetFolderRequest) (*limpetv1.GetFolderResponse, error) {
	r.WorkerId = c.in.workerID()
	return sendMemberRequest(ctx, c.in, r, limpetv1.MemberClient.GetFolder, (*class.Service).GetFolder)
}

// PutFolder implements [workerdisk.Cluster].
func (c folderCalls) PutFolder(ctx context.Context, r *limpetv1.PutFolderRequest) (*limpetv1.PutFolderResponse, error) {
	if r.WorkerId = c.in.workerID(); r.GetChange().GetHolder() != "" {
		c.in.world.recorder.Add(history.Event{Kind: history.FolderHandled, Cause: history.LockAwaited})
	}
	return sendMemberRequest(ctx, c.in, r, limpetv1.MemberClient.PutFolder, (*class.Service).PutFolder)
}

// CheckFolders implements [workerdisk.Cluster].
func (c folderCalls) CheckFolders(ctx context.Context, r *limpetv1.CheckFoldersRequest) (*limpetv1.CheckFoldersResponse, error) {
	if r.WorkerId = c.in.workerID(); r.GetWorkerId() == "" {
		return nil, errors.New("the worker has not registered yet")
	}
	if len(r.GetRemoved()) > 0 {
		c.in.world.recorder.Add(history.Event{Kind: history.FolderHandled, Cause: history.RemovalConfirmed})
	}
	return sendMemberRequest(ctx, c.in, r, limpetv1.MemberClient.CheckFolders, (*class.Service).CheckFolders)
}

// sendMemberRequest is like sendAttemptRequest, but repeats the request while no node answers. A frozen process gets its answer late.
func sendMemberRequest[Request, Answer any](
	ctx context.Context, in *workerProcess, r Request,
	overGRPC func(limpetv1.MemberClient, context.Context, Request, ...grpc.CallOption) (*Answer, error),
	atNode func(*class.Service, context.Context, Request) (*Answer, error),
) (*Answer, error) {
	asProcess := func(s *class.Service, ctx context.Context, r Request) (*Answer, error) {
		return atNode(s, metadata.NewIncomingContext(ctx, metadata.Pairs(limpetv1.HeaderIncarnation, in.name)), r)
	}
	for in.waitThawed() {
		answer, err := sendAttemptRequest(in, r, overGRPC, asProcess)
		code := status.Code(err)
		if code == codes.InvalidArgument || code == codes.Unimplemented {
			in.world.fail("process %s was refused %v: %v", in.name, r, err)
		}
		isUnanswered := code == codes.Unavailable || code == codes.DeadlineExceeded || code == codes.Unknown
		if !in.waitThawed() || !isUnanswered || sleep(ctx, in.world.drawDurationBetween(50*time.Millisecond, 300*time.Millisecond)) != nil {
			return answer, err
		}
	}
	return nil, workerdisk.ErrKilled
}

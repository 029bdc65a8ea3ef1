package companion

// This file serves the folders of the worker's keys, with package workerdisk. It adds these lines to the protocol:
//
//	library:   {"disk": {"path": ..., "worker_name": ..., "classes": [{"space": ..., "hard": BOOL}]}, "disk_only": BOOL,
//	            "folders": [{"id": N, "space": ..., "key": ..., "fence": F, "path": ...}]}       in the first line
//	companion: {"disk": ID} or {"disk_error": TEXT}                                              in the line with the name
//	library:   {"open": {"id": N, "space": ..., "key": ..., "fence": F}}     N is unique in the process
//	companion: {"answer": {"id": N, "path": ..., "is_new": BOOL}}
//	           {"answer": {"id": N, "error": TEXT, "is_final": BOOL}}        a final error isn't retried
//	           {"answer": {"id": N, "is_stale": true}}                       the attempt is over, and must report nothing
//	library:   {"loaded": N}     after the first load of a new folder; answered like open, without a path
//	library:   {"close": N}      has no answer, and also ends a waiting open
//	companion: {"lost": N}       the folder couldn't be locked again, so the library drops its instance
//	companion: {"info": TEXT}    for the library's log
//
// The locks end with the companion. So its successor gets all open folders in "folders", and locks them again before it opens
// or cleans up anything. The library then repeats its unanswered lines.
//
// Each folder has a goroutine, which alone writes its answers. So neither a slow disk nor a full pipe keeps the companion
// from reading its input, and from watching its parent.

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"sync"
	"time"

	"github.com/limpet-dev/limpet/internal/worker/workerdisk"
)

const (
	// relockPatience is how long a restarted companion waits for a lock. The previous companion may still be exiting, or another
	// worker may be cleaning up.
	relockPatience = time.Second
	// relockPatienceWithPorts also lets the previous companion's supervisors kill their processes, which can have much memory.
	relockPatienceWithPorts = 10 * time.Second
)

// folderServer has the open folders of a worker. Only the goroutine that reads the library's lines calls its methods.
type folderServer struct {
	library *output
	// ctx ends when all folders must be closed.
	ctx    context.Context //nolint:containedctx // it is the lifetime of the server
	cancel context.CancelFunc
	open   map[int64]openFolder
	// running counts the goroutines of folders, and relocking those that haven't yet locked their folder again.
	running, relocking sync.WaitGroup
	// isRegistered is closed when the worker has an ID.
	isRegistered <-chan struct{}

	path   string
	config workerdisk.Config
	mu     sync.Mutex
	disk   *workerdisk.Disk // nil while it can't be opened
}

type openFolder struct {
	close  context.CancelFunc
	loaded chan struct{}
	// await waits until the folder is locked. It returns nil if that has failed.
	await func() *workerdisk.Folder
}

// newFolderServer starts to lock the folders of the first line again. It makes no network call before isRegistered is closed.
// Of base, it uses only ID and Cluster.
func newFolderServer(ctx context.Context, cfg *config, base workerdisk.Config, isRegistered <-chan struct{}, library *output) *folderServer {
	s := &folderServer{library: library, open: map[int64]openFolder{}, isRegistered: isRegistered, path: cfg.Disk.Path}
	s.ctx, s.cancel = context.WithCancel(ctx)
	s.config = workerdisk.Config{
		Holder: workerdisk.DescribeHolder(cfg.Disk.WorkerName, cfg.Parent), Classes: map[string]bool{}, Cluster: base.Cluster, ID: base.ID,
		Logger: slog.New(infoOutput{library}),
	}
	for _, class := range cfg.Disk.Classes {
		s.config.Classes[class.Space] = class.IsHard
	}
	patience := relockPatience
	if cfg.HasPorts {
		patience = relockPatienceWithPorts
	}
	s.relocking.Add(len(cfg.Folders))
	for _, request := range cfg.Folders {
		s.serve(request.ID, func(ctx context.Context) *workerdisk.Folder { //nolint:contextcheck // it uses s.ctx
			folder, err := s.relock(ctx, request, patience)
			s.relocking.Done()
			if err != nil && ctx.Err() == nil {
				library.send(message{Lost: &request.ID})
				s.config.Logger.Warn("an instance has lost its folder while the companion was restarted", "class", request.Space, "key", request.Key, "error", err)
			}
			return folder
		})
	}
	return s
}

// openDisk returns the disk, and starts its cleaning. After an error, the next call tries again, because a restarted companion
// must outlast a failure of the disk.
func (s *folderServer) openDisk() (*workerdisk.Disk, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.disk != nil {
		return s.disk, nil
	}
	disk, err := workerdisk.Open(s.path, s.config)
	if err != nil {
		return nil, err
	}
	s.disk = disk
	go func() {
		if s.awaitStart(s.ctx) == nil {
			disk.Run(s.ctx)
		}
	}()
	return disk, nil
}

// awaitStart waits until the folders of the previous companion are locked, and the worker can call the cluster.
func (s *folderServer) awaitStart(ctx context.Context) error {
	s.relocking.Wait()
	select {
	case <-s.isRegistered:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (s *folderServer) relock(ctx context.Context, request folderRequest, patience time.Duration) (*workerdisk.Folder, error) {
	disk, err := s.openDisk() //nolint:contextcheck // opening a disk has a time limit of its own
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	return disk.ReopenFolder(ctx, request.Space, request.Key, request.Fence, request.Path)
}

// apply handles the fields of a line that are about folders. It ignores unknown IDs, and never blocks.
func (s *folderServer) apply(u update) {
	if request := u.Open; request != nil && s.open[request.ID].close == nil {
		s.serve(request.ID, func(ctx context.Context) (folder *workerdisk.Folder) {
			disk, err := s.openDisk() //nolint:contextcheck // opening a disk has a time limit of its own
			if err == nil {
				err = s.awaitStart(ctx)
			}
			if err == nil {
				folder, err = disk.OpenFolder(ctx, request.Space, request.Key, request.Fence)
			}
			result := answer{ID: request.ID}
			if err == nil {
				result.Path, result.IsNew = folder.Path, &folder.IsNew
			}
			s.answer(ctx, result, err)
			return folder
		})
	}
	if u.Loaded != nil {
		select {
		case s.open[*u.Loaded].loaded <- struct{}{}:
		default:
		}
	}
	if u.Close != nil && s.open[*u.Close].close != nil {
		s.open[*u.Close].close()
		delete(s.open, *u.Close)
	}
}

// serve starts the goroutine of a folder, which lives until the library closes it. lock returns nil if it has failed.
func (s *folderServer) serve(id int64, lock func(context.Context) *workerdisk.Folder) {
	ctx, cancel := context.WithCancel(s.ctx)
	loaded := make(chan struct{}, 1)
	var folder *workerdisk.Folder
	locked := make(chan struct{})
	s.open[id] = openFolder{cancel, loaded, func() *workerdisk.Folder { <-locked; return folder }}
	s.running.Go(func() {
		defer cancel()
		folder = lock(ctx)
		close(locked)
		if folder != nil {
			defer folder.Close()
		}
		for {
			select {
			case <-ctx.Done():
				return
			case <-loaded:
			}
			err := s.awaitStart(ctx)
			if err == nil && folder == nil {
				err = fmt.Errorf("the companion has no lock for the folder %d", id)
			}
			if err == nil {
				err = folder.Loaded(ctx)
			}
			s.answer(ctx, answer{ID: id}, err)
		}
	})
}

// lockOf returns a function that waits until a folder is locked, and returns the lock's file. Any goroutine can call that
// function. lockOf accepts a nil receiver.
func (s *folderServer) lockOf(id int64) func() (*os.File, error) {
	var await func() *workerdisk.Folder
	if s != nil {
		await = s.open[id].await
	}
	return func() (*os.File, error) {
		if await != nil && await() != nil {
			if file := await().LockFile(); file != nil {
				return file, nil
			}
		}
		return nil, fmt.Errorf("the companion has no lock for the folder %d", id)
	}
}

// answer sends the result of a request, unless the library has closed the folder.
func (s *folderServer) answer(ctx context.Context, result answer, err error) {
	switch {
	case ctx.Err() != nil:
		return
	case errors.Is(err, workerdisk.ErrStale):
		result.IsStale = true
	case err != nil:
		result.Error, result.IsFinal = err.Error(), new(errors.Is(err, workerdisk.ErrHardFolderLost))
	}
	s.library.send(message{Answer: &result})
}

// closeAll closes all folders. The returned channel is closed when that is done. It accepts a nil receiver.
func (s *folderServer) closeAll() <-chan struct{} {
	done := make(chan struct{})
	if s == nil {
		close(done)
		return done
	}
	s.cancel()
	go func() {
		s.running.Wait()
		close(done)
	}()
	return done
}

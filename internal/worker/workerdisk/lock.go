package workerdisk

// This file has the locks. They belong to the operating system, so they end with their process. A lock belongs to an open
// file and not to a process, so it also excludes other goroutines, and child processes inherit it only
// if they are given the file.

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"sync/atomic"
	"time"
)

const (
	firstLockPause = 2 * time.Millisecond
	maxLockPause   = 50 * time.Millisecond
	// holderBytes is the size of a lock file, which describes the lock's holder.
	holderBytes = 256
)

var errLocked = errors.New("the lock is taken")

type fileLock struct {
	disk *Disk
	file *os.File
	// isShared is true if the processes of ports may have copies of the file. An unlock would take the lock from them too.
	isShared atomic.Bool
}

// tryLock locks the file at path, and creates it if necessary. It returns errLocked if the lock is taken.
func (d *Disk) tryLock(path string) (*fileLock, error) {
	var lock *fileLock
	err := d.changeWithReserve(func() error {
		file, err := lockFile(path)
		if err != nil {
			return err
		}
		// The text only informs people, so a full disk must not fail the lock. Padding replaces a truncation, after which
		// ext4 would flush the file.
		_, _ = file.WriteAt(fmt.Appendf(nil, "%-*s", holderBytes, d.cfg.Holder)[:holderBytes], 0)
		lock = &fileLock{disk: d, file: file}
		d.mu.Lock()
		defer d.mu.Unlock()
		d.locks[lock] = struct{}{}
		return nil
	})
	return lock, err
}

// waitForLock calls try until it returns something other than errLocked, or ctx ends. It polls, because a blocking call
// of the operating system can't be cancelled. If onLocked isn't nil, it runs before each pause, and its error ends the wait.
func waitForLock(ctx context.Context, try func() (*fileLock, error), onLocked func() error) (*fileLock, error) {
	for pause := firstLockPause; ; pause = min(2*pause, maxLockPause) {
		lock, err := try()
		if !errors.Is(err, errLocked) {
			return lock, err
		}
		if onLocked != nil {
			if err := onLocked(); err != nil {
				return nil, err
			}
		}
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-time.After(pause):
		}
	}
}

// release ends the lock. Further calls of release and remove do nothing.
func (l *fileLock) release() { l.end(unlockFile) }

// remove ends the lock, and deletes its file.
func (l *fileLock) remove() { l.end(removeLockFile) }

func (l *fileLock) end(unlock func(*os.File)) {
	d := l.disk
	_ = d.change(func() error { // Kill has released the lock
		d.mu.Lock()
		_, isHeld := d.locks[l]
		delete(d.locks, l)
		d.mu.Unlock()
		if isHeld {
			l.close(unlock)
		}
		return nil
	})
}

// close calls unlock, unless the lock is shared. A shared lock ends with its last copy, and its file must stay until then.
func (l *fileLock) close(unlock func(*os.File)) {
	if l.isShared.Load() {
		_ = l.file.Close()
	} else {
		unlock(l.file)
	}
}

// readHolder returns the description of the process that has the lock at path.
func readHolder(path string) string {
	var text []byte
	if file, err := os.Open(path); err == nil {
		text, _ = io.ReadAll(io.LimitReader(file, holderBytes))
		_ = file.Close()
	}
	if holder := strings.TrimSpace(strings.ToValidUTF8(string(text), "")); holder != "" {
		return holder
	}
	return "another process"
}

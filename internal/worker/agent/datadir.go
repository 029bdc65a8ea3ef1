package agent

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/google/uuid"

	"github.com/limpet-dev/limpet/internal/host/files"
)

// dataDir is the data directory of the agent. It contains the identity of the worker, and a record of the latest start
// of the program.
type dataDir struct {
	dir        string
	lock       *os.File
	identity   string
	generation string
	ownHolder  holder
	// previousProcessState tells whether the process that used the directory before still runs.
	previousProcessState processState

	mu            sync.Mutex
	lastStart     startRecord
	workerNumbers workerNumbers
}

// startRecord is stored in the data directory at each start of the program. With it, a later agent can report to the
// cluster that the workers of this start have ended.
type startRecord struct {
	Incarnation string   `json:"incarnation"`
	Workers     []string `json:"workers"`
	// Agent is the agent that started the program. It may still run elsewhere if the directory was copied.
	Agent holder `json:"agent"`
}

// openDataDir locks the data directory and reads its files. The error names the process that uses the directory, or the
// file that can't be used.
func openDataDir(dir, identity string) (*dataDir, error) {
	if err := files.CheckOwner(dir); err != nil {
		return nil, fmt.Errorf("data-dir: %w", err)
	}
	// The agent's files are private, so it can also use a shared directory, such as a volume.
	if _, err := files.RestrictDir(dir, "lock", "identity", "generation", "life", "workers"); err != nil && !errors.Is(err, files.ErrShared) {
		return nil, fmt.Errorf("data-dir %q: %w", dir, err)
	}
	p := &dataDir{dir: dir, identity: identity}
	lock, err := os.OpenFile(filepath.Join(dir, "lock"), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, fmt.Errorf("data-dir %q: %w", dir, err)
	}
	if err := lockFile(lock); err != nil {
		pid, _ := os.ReadFile(lock.Name())
		_ = lock.Close()
		who := "process " + strings.TrimSpace(string(pid))
		if p.readLastStart() == nil && strconv.Itoa(p.lastStart.Agent.PID) == strings.TrimSpace(string(pid)) {
			who = p.lastStart.Agent.String()
		}
		return nil, fmt.Errorf("data-dir %q is in use by %s: give each agent its own directory", dir, who)
	}
	p.lock = lock
	_ = lock.Truncate(0)
	_, _ = lock.WriteAt([]byte(strconv.Itoa(os.Getpid())+"\n"), 0)
	if p.identity == "" {
		if p.identity, err = p.loadOrCreateID("identity"); err != nil {
			return nil, errors.Join(err, p.close())
		}
	}
	if p.generation, err = p.loadOrCreateID("generation"); err != nil {
		return nil, errors.Join(err, p.close())
	}
	p.ownHolder = currentHolder(lock, dir, p.identity)
	for _, step := range []func() error{p.readWorkerNumbers, p.readLastStart, p.checkPreviousAgent} {
		if err := step(); err != nil {
			return nil, errors.Join(err, p.close())
		}
	}
	return p, nil
}

// checkPreviousAgent checks whether the process that used the directory before still runs. If it does, the directory is
// a copy, and checkPreviousAgent returns an error, unless this agent has another identity.
func (p *dataDir) checkPreviousAgent() error {
	last := p.lastStart.Agent
	p.previousProcessState = last.processState(p.ownHolder, processStart)
	if p.previousProcessState == stateEnded || last.PID == 0 {
		return nil
	}
	if last.Identity != p.identity { // the directory was copied for a worker with a new identity, so the two workers don't conflict
		p.lastStart, p.previousProcessState = startRecord{}, stateEnded
		return nil
	}
	if p.previousProcessState == stateRunning {
		return p.identityInUseError(last.String() + " runs")
	}
	return nil
}

// identityInUseError returns the error for an identity that another process uses. The parameter who is the part of the
// error's text that says which process this is.
func (p *dataDir) identityInUseError(who string) error {
	return fmt.Errorf("identity %q: %w: %s, and data-dir %q is a copy of its directory: to move the worker here, stop that agent first; "+
		"to run a second worker, give this agent another identity (--identity NAME)", p.identity, ErrTaken, who, p.dir)
}

// loadOrCreateID returns the UUID in a file. If there is no file, it creates one with a new UUID.
func (p *dataDir) loadOrCreateID(name string) (string, error) {
	raw, err := os.ReadFile(p.filePath(name))
	if text := strings.TrimSpace(string(raw)); err == nil && text != "" {
		return text, nil
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return "", fmt.Errorf("read the %s: %w", name, err)
	}
	text := uuid.NewString()
	return text, p.write(name, []byte(text+"\n"))
}

func (p *dataDir) filePath(name string) string { return filepath.Join(p.dir, name) }

// write replaces a file in the data directory. After a crash, the file has either the old or the new content.
func (p *dataDir) write(name string, data []byte) error {
	if err := files.WriteAtomically(p.filePath(name), data); err != nil {
		return fmt.Errorf("write the %s: %w", name, err)
	}
	return nil
}

func (p *dataDir) readLastStart() error {
	raw, err := os.ReadFile(p.filePath("life"))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("read the state of the previous start: %w", err)
	}
	if json.Unmarshal(raw, &p.lastStart) != nil {
		p.lastStart = startRecord{} // a crash has left an incomplete file; the agent then doesn't report the exit of the earlier workers, and their leases expire
	}
	return nil
}

// copyOfLastStart returns a copy of the record of the program's latest start. Until this agent has started the program,
// the record is from an earlier agent.
func (p *dataDir) copyOfLastStart() startRecord {
	p.mu.Lock()
	defer p.mu.Unlock()
	l := p.lastStart
	l.Workers = slices.Clone(l.Workers)
	return l
}

// recordHolder records that this process uses the identity. It removes the workers of the previous process from the
// record, so that a later agent does not take them for workers of this process.
func (p *dataDir) recordHolder(endpoint string) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.ownHolder.Endpoint = endpoint
	p.lastStart = startRecord{Agent: p.ownHolder}
	return p.saveLastStartLocked()
}

// recordStart stores the record of a new start of the program, without workers. The incarnation identifies this start.
func (p *dataDir) recordStart(incarnation string) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.lastStart, p.workerNumbers.replacedNumbers = startRecord{Incarnation: incarnation, Agent: p.ownHolder}, nil
	return p.saveLastStartLocked()
}

// recordWorker adds a worker to the record of the current start. The parameter is the ID that the cluster has given to
// the worker.
func (p *dataDir) recordWorker(worker string) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.lastStart.Workers = append(p.lastStart.Workers, worker)
	return p.saveLastStartLocked()
}

func (p *dataDir) saveLastStartLocked() error {
	raw, err := json.Marshal(p.lastStart)
	if err != nil {
		return fmt.Errorf("write the state of this start: %w", err)
	}
	return p.write("life", raw)
}

func (p *dataDir) close() error { return p.lock.Close() }

// Package companion implements the hidden command `limpet companion`. It is not an API for other programs.
//
// The Python and TypeScript libraries start a companion as a child process of each worker. It reports the end of its parent
// to the cluster, and answers pings in gossip, so that the nodes also notice when both processes die together. It carries no
// calls. Python's companion detaches itself, so that the worker has no child; its "parent" is still the worker.
// If a class has a folder, the companion also has the worker's disk and the locks of its folders; folders.go has those lines.
// If a class has a port, the companion runs the ports' processes, and carries their bytes; ports.go has those lines.
//
// The library and the companion exchange lines of JSON over standard input and output:
//
//	library:   {"parent": PID, "addresses": [...], "token": ..., "tls": {...}, "incarnation": ..., "resume": ...}
//	companion: {"detached": true}              only if it has detached itself
//	companion: {"name": ..., "resume": ...}    before any network call; the worker registers with this name
//	library:   {"worker": ID, "node": ...}     after each registration; the first line can contain these fields too
//	companion: {"resume": ...}                 whenever the text changes
//	companion: {"warning": ...}                for the library's log
//	library:   {"stop": true}                  after the worker has left
//
// Both sides ignore unknown fields, because their versions can differ. If the companion dies, the library starts another one
// with the latest resume text. The new companion has the same name and port, so the nodes don't take the worker for dead.
//
// Only the operating system decides whether the parent has ended. The input can end while the parent lives (exec, closed
// descriptors), and can stay open after its death (forked children).
package companion

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"sync/atomic"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/worker/member"
	"github.com/limpet-dev/limpet/internal/worker/nodes"
	"github.com/limpet-dev/limpet/internal/worker/workerdisk"
)

const (
	// pollInterval is the time between checks of the parent. After the end of the input, quickPollInterval applies.
	pollInterval      = 100 * time.Millisecond
	quickPollInterval = 2 * time.Millisecond
	// abandonedAfter is how long the companion stays after the end of the input, if its parent lives.
	abandonedAfter = 2 * time.Second
	// lastLinesTimeout limits the wait for lines that the parent has written just before its end.
	lastLinesTimeout = 10 * time.Millisecond
	// connectPatience is how much later than its worker the companion may connect. It tries one address each second.
	connectPatience = 5 * time.Second
	// goodbyeTimeout limits how long a frozen node can delay the stop of a worker.
	goodbyeTimeout = 200 * time.Millisecond
	// closeTimeout limits the wait for the last changes of folders, and for the killed processes of ports. The remaining locks
	// end with the exit, or with the supervisors of these processes.
	closeTimeout = 500 * time.Millisecond
)

// Run serves the library at the other end of in and out, until the worker has stopped or its process has ended. It publishes
// version in gossip. An error is also sent as a warning. The process must exit afterwards, because goroutines can remain.
func Run(ctx context.Context, in io.Reader, out io.Writer, version string) error {
	if detach() {
		return nil
	}
	library := &output{lines: json.NewEncoder(out)}
	if isDetached() {
		library.send(message{IsDetached: true})
	}
	err := run(ctx, json.NewDecoder(in), library, version, watchParent)
	if err != nil {
		library.send(message{Warning: err.Error()})
	}
	return err
}

func run(ctx context.Context, in *json.Decoder, library *output, version string, watch func(pid int) (func() bool, error)) error {
	var cfg config
	if err := in.Decode(&cfg); err != nil {
		return fmt.Errorf("read the settings from the worker: %w", err)
	}
	hasEnded, err := watch(cfg.Parent)
	if err != nil {
		return err
	}
	state, err := parseResume(cfg.Resume)
	if err != nil {
		return err
	}
	log := slog.New(library)
	set, err := cfg.newNodes(log)
	if err != nil {
		return err
	}
	defer set.Close()
	hello := message{Name: state.identity.Name()}
	w := &worker{nodes: set, isRegistered: make(chan struct{})}
	if cfg.Disk != nil {
		hello.Disk, hello.DiskError = w.serveFolders(ctx, &cfg, state.disk, library)
		state.disk = cmp.Or(state.disk, hello.Disk)
	}
	latest := state.text()
	hello.Resume = latest
	if hello.ServesPorts = cfg.HasPorts; cfg.HasPorts {
		w.ports = newPortServer(ctx, &cfg, w.folders, library)
		go w.ports.runTunnels(member.Tunnels{Nodes: set, Headers: cfg.headers(), WorkerID: w.currentID}, w.isRegistered)
	}
	library.send(hello)
	w.apply(cfg.update) //nolint:contextcheck // folders use the context of their server
	gossip := member.Resume(ctx, member.Config{
		Nodes: set, Token: cfg.Token, Version: version, Logger: log, Identity: &state.identity, Bind: state.addr, Disabled: cfg.IsDiskOnly,
		OnContact: w.warnIfOnlyWorkerConnects(log),
		OnUpdate: func(addr string, cluster *limpetv1.GetNodesResponse) {
			if text := (resumeState{state.identity, addr, cluster, state.disk}).text(); text != latest {
				latest = text
				library.send(message{Resume: text})
			}
		},
	}, state.cluster)

	end := w.waitForEnd(readUpdates(in), hasEnded) //nolint:contextcheck // folders use the context of their server
	// The connections are cut before the cluster learns of the end, after which other instances of the keys can answer.
	portsClosed := w.ports.killAll()
	if end == abandoned {
		// A living library starts another companion with this name and these folders. So this one says no goodbye, and doesn't
		// close the folders, which would discard those in their first load.
		gossip.CloseNow()
		return nil
	}
	foldersClosed := w.folders.closeAll()
	giveUp, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeTimeout)
	defer cancel()
	if end == workerStopped {
		goodbye, done := context.WithTimeout(ctx, goodbyeTimeout)
		defer done()
		go func() { gossip.LeaveNow(); done() }()
		<-goodbye.Done()
	} else {
		go gossip.CloseNow()
		if w.currentID() != "" && !cfg.IsDiskOnly {
			reportExit(ctx, set, cfg.Token, &limpetv1.ReportExitRequest{WorkerId: w.currentID(), Incarnation: cfg.Incarnation})
		}
	}
	for _, closed := range []<-chan struct{}{portsClosed, foldersClosed} {
		select {
		case <-closed:
		case <-giveUp.Done():
		}
	}
	return nil
}

// ending is the reason why a companion exits.
type ending int

const (
	workerStopped ending = iota
	parentEnded
	abandoned // the input has ended, but the parent lives
)

// worker is the worker in the parent process.
type worker struct {
	id    atomic.Value // a string after the first registration
	nodes *nodes.Set
	// registeredAt is the time of the first registration, or nil. The goroutine of gossip reads it.
	registeredAt atomic.Pointer[time.Time]
	// The first registration closes isRegistered, unless it is nil.
	isRegistered chan struct{}
	folders      *folderServer // nil unless a class has a folder
	ports        *portServer   // nil unless a class has a port
}

func (w *worker) currentID() string {
	id, _ := w.id.Load().(string)
	return id
}

// serveFolders opens the worker's disk, which keeps the ID that an earlier companion has reported. It returns the disk's ID, or else the text of an error.
func (w *worker) serveFolders(ctx context.Context, cfg *config, earlierID string, library *output) (id, problem string) {
	cluster := member.FolderCalls{Nodes: w.nodes, Headers: cfg.headers(), WorkerID: w.currentID}
	w.folders = newFolderServer(ctx, cfg, workerdisk.Config{ID: earlierID, Cluster: cluster}, w.isRegistered, library)
	disk, err := w.folders.openDisk() //nolint:contextcheck // opening a disk has a time limit of its own
	if err != nil {
		return "", err.Error()
	}
	return disk.ID(), ""
}

func (w *worker) apply(u update) {
	if u.Node != "" {
		w.nodes.SetAddrs(append(w.nodes.Addrs(), withPort(u.Node)))
	}
	if u.Worker != "" {
		w.id.Store(u.Worker)
		if w.registeredAt.CompareAndSwap(nil, new(time.Now())) && w.isRegistered != nil {
			close(w.isRegistered)
		}
	}
	if w.folders != nil {
		w.folders.apply(u)
	}
	if w.ports != nil {
		w.ports.apply(u)
	}
}

// warnIfOnlyWorkerConnects returns a function for [member.Config.OnContact]. It logs one warning if the worker has registered,
// but the companion has never reached a node. Other outages hit the worker too, which logs them itself.
func (w *worker) warnIfOnlyWorkerConnects(log *slog.Logger) func(error) {
	isDecided := false
	return func(err error) {
		since := w.registeredAt.Load()
		switch {
		case err == nil:
			isDecided = true
		case !isDecided && since != nil && time.Since(*since) >= connectPatience:
			isDecided = true
			log.Warn("can't connect to the cluster, which therefore needs some seconds to notice a crash of this worker; "+
				"if the certificate is not trusted, set LIMPET_TLS_CA to the file of its authority", "error", err)
		}
	}
}

// waitForEnd applies updates until the companion must exit.
func (w *worker) waitForEnd(updates <-chan update, hasEnded func() bool) ending {
	poll := time.NewTicker(pollInterval)
	defer poll.Stop()
	var giveUp, lastLines <-chan time.Time
	for {
		select {
		case u, isOpen := <-updates:
			if u.Stop {
				return workerStopped
			}
			w.apply(u)
			if !isOpen {
				updates, giveUp = nil, time.After(abandonedAfter)
				poll.Reset(quickPollInterval)
			}
		case <-poll.C:
			if !hasEnded() {
				continue
			}
			if updates == nil {
				return parentEnded
			}
			lastLines = time.After(lastLinesTimeout)
		case <-lastLines:
			return parentEnded
		case <-giveUp:
			if hasEnded() {
				return parentEnded
			}
			return abandoned
		}
	}
}

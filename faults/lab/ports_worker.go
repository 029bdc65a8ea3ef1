package lab

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/net/websocket"

	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/faults/history"
)

// This file has the workers of the scenario "ports", and the server that each instance starts. The server is this program again.
// It knows nothing about the cluster, so it answers for as long as its process lives, also while its worker is frozen.

const (
	portClassName, portName = "site", "web"
	placesPerWorker         = 2
	portDrain               = 6 * time.Second
	// linePause is the time between two lines of a streamed answer.
	linePause = 100 * time.Millisecond
)

// The ways in which clients ask a server. They are also the server's paths.
const (
	askPlain     = "plain"
	askStream    = "stream"
	askWebSocket = "websocket"
)

// portClass is the class of the scenario "ports". Its grace is short, because some clients always have a stream open.
type portClass struct {
	limpet.Instance

	Web limpet.Port `grace:"2s"`

	cfg *WorkerConfig
}

func (c *portClass) Load(ctx limpet.Context) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	instance, err := json.Marshal(history.PortInstance{Key: c.Key, Worker: c.cfg.Name, Fence: c.Fence, Loaded: time.Now().UnixNano()})
	if err != nil {
		return err
	}
	return c.Web.Start(ctx, limpet.Command{Args: []string{self, "lab", "worker", "--evidence", c.cfg.Evidence, serverFlag, string(instance)}})
}

// runPortWorker serves [portClass] until ctx ends.
func runPortWorker(ctx context.Context, cfg *WorkerConfig) error {
	c, err := limpet.New(limpet.WithLogger(slog.New(slog.NewTextHandler(os.Stderr, nil))))
	if err != nil {
		return err
	}
	class := limpet.NewClass(c, portClassName, func() *portClass { return &portClass{cfg: cfg} }, limpet.ClassOptions{MaxKeys: placesPerWorker})
	w, err := limpet.NewWorker(c, numberedWorkerName(cfg.Name, 0), limpet.WithClasses(class), limpet.WithDrainTimeout(portDrain))
	if err == nil {
		err = w.Run(ctx)
	}
	return errors.Join(err, c.Close())
}

// serverLine is the body of a plain answer, a line of a streamed answer, or a WebSocket message of a server.
type serverLine struct {
	From history.PortInstance `json:"from"`
	Echo int64                `json:"echo"`
	// Written is the Unix time in nanoseconds at which the server began to write the line.
	Written int64 `json:"written"`
}

// runPortServer answers as the instance in cfg.Server until ctx ends.
func runPortServer(ctx context.Context, cfg *WorkerConfig) error {
	var instance history.PortInstance
	if err := json.Unmarshal([]byte(cfg.Server), &instance); err != nil {
		return fmt.Errorf("%s is %q: must be an instance as JSON: %w", serverFlag, cfg.Server, err)
	}
	newLine := func(echo int64) serverLine { return serverLine{instance, echo, time.Now().UnixNano()} }
	mux := http.NewServeMux()
	mux.HandleFunc("POST /"+askPlain, func(w http.ResponseWriter, r *http.Request) {
		var request int64
		if json.NewDecoder(r.Body).Decode(&request) != nil {
			panic(http.ErrAbortHandler) // a fault has cut the body
		}
		_ = json.NewEncoder(w).Encode(newLine(request))
	})
	mux.HandleFunc("GET /"+askStream, func(w http.ResponseWriter, r *http.Request) {
		request, _ := strconv.ParseInt(r.FormValue("request"), 10, 64) // the client notices a wrong number
		lines, _ := strconv.Atoi(r.FormValue("lines"))
		for range lines {
			if json.NewEncoder(w).Encode(newLine(request)) != nil || http.NewResponseController(w).Flush() != nil || sleep(r.Context(), linePause) != nil {
				panic(http.ErrAbortHandler) // an incomplete stream must not end in order
			}
		}
	})
	mux.Handle("GET /"+askWebSocket, websocket.Server{Handler: func(socket *websocket.Conn) {
		var request int64
		for websocket.JSON.Receive(socket, &request) == nil {
			if websocket.JSON.Send(socket, newLine(request)) != nil {
				return
			}
		}
	}})
	server := &http.Server{Addr: net.JoinHostPort("127.0.0.1", os.Getenv("PORT")), Handler: mux, ReadHeaderTimeout: time.Minute}
	defer context.AfterFunc(ctx, func() { _ = server.Close() })()
	if err := server.ListenAndServe(); ctx.Err() == nil {
		return err
	}
	return nil
}

const serverFlag = "--server"

// findServers returns the instance of each running server of this lab, by its process id. It finds none without Linux's /proc.
func (l *Lab) findServers() map[int]history.PortInstance {
	servers := map[int]history.PortInstance{}
	commandFiles, _ := filepath.Glob("/proc/[0-9]*/cmdline")
	want := []string{"lab", "worker", "--evidence", l.recordedTasks.dir, serverFlag}
	for _, file := range commandFiles {
		raw, _ := os.ReadFile(file) // the process may have ended
		args := strings.Split(strings.TrimSuffix(string(raw), "\x00"), "\x00")
		var instance history.PortInstance
		if len(args) != len(want)+2 || !slices.Equal(args[1:len(args)-1], want) || json.Unmarshal([]byte(args[len(args)-1]), &instance) != nil {
			continue
		}
		if pid, err := strconv.Atoi(filepath.Base(filepath.Dir(file))); err == nil {
			servers[pid] = instance
		}
	}
	return servers
}

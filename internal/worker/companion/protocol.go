package companion

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"sync"

	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/net/gossipnet"
	"github.com/limpet-dev/limpet/internal/worker/workerport"
)

// config is the first line from the library.
type config struct {
	update

	Parent      int          `json:"parent"`
	Addresses   []string     `json:"addresses"`
	Token       string       `json:"token"`
	TLS         *tlsSettings `json:"tls"` // nil for plain text
	Incarnation string       `json:"incarnation"`
	Resume      string       `json:"resume"`

	Disk *diskSettings `json:"disk"` // nil unless a class has a folder
	// IsDiskOnly turns off gossip and the report of the exit, because an agent does both, or the user wants neither. It also applies
	// to a companion that has only ports.
	IsDiskOnly bool `json:"disk_only"`
	// Folders contains the folders that the previous companion had locked.
	Folders []folderRequest `json:"folders"`

	// HasPorts is true if a class has a port.
	HasPorts bool `json:"has_ports"`
	// Instances contains the instances whose ports the previous companion had.
	Instances []portsRequest `json:"instances"`
}

// headers returns the names and values of the headers with which the companion acts for its worker.
func (c *config) headers() []string {
	return []string{"authorization", "bearer " + c.Token, limpetv1.HeaderIncarnation, c.Incarnation}
}

type diskSettings struct {
	Path       string        `json:"path"`
	WorkerName string        `json:"worker_name"`
	Classes    []folderClass `json:"classes"`
}

type folderClass struct {
	Space  string `json:"space"`
	IsHard bool   `json:"hard"`
}

// folderRequest names the folder of an instance. Path is set only in [config.Folders].
type folderRequest struct {
	ID    int64  `json:"id"`
	Space string `json:"space"`
	Key   string `json:"key"`
	Fence int64  `json:"fence"`
	Path  string `json:"path"`
}

// portsRequest describes the ports of an instance. IsReady is set only in [config.Instances].
type portsRequest struct {
	ID    int64  `json:"id"`
	Space string `json:"space"`
	Key   string `json:"key"`
	Fence int64  `json:"fence"`
	// Folder is the ID of the instance's folder, or 0.
	Folder  int64          `json:"folder"`
	Ports   []portSettings `json:"ports"`
	IsReady bool           `json:"is_ready"`
}

// portSettings describes one port. Number and Start are set only in [config.Instances].
type portSettings struct {
	Name    string       `json:"name"`
	GraceMs int64        `json:"grace_ms"`
	Address string       `json:"address,omitempty"`
	Number  int          `json:"number"`
	Start   *commandLine `json:"start"`
}

type commandLine struct {
	Arguments []string          `json:"arguments"`
	Cwd       string            `json:"cwd"`
	Env       map[string]string `json:"env"`
	NoWait    bool              `json:"no_wait"`
	InLoad    bool              `json:"in_load"`
}

func (c commandLine) command() workerport.Command {
	return workerport.Command{Args: c.Arguments, Dir: c.Cwd, Env: c.Env, NoWait: c.NoWait, InLoad: c.InLoad}
}

type startRequest struct {
	commandLine

	ID       int64  `json:"id"`
	Instance int64  `json:"instance"`
	Port     string `json:"port"`
}

type outputRequest struct {
	ID       int64  `json:"id"`
	Instance int64  `json:"instance"`
	Port     string `json:"port"`
}

// endPortsRequest is a line drain_ports or close_ports. Only a drain has a timeout.
type endPortsRequest struct {
	ID        int64 `json:"id"`
	Instance  int64 `json:"instance"`
	TimeoutMs int64 `json:"timeout_ms"`
}

// tlsSettings describes the worker's connections. CA, Cert and Key are absolute paths. All fields are optional.
type tlsSettings struct {
	CA         string `json:"ca"`
	Cert       string `json:"cert"`
	Key        string `json:"key"`
	ServerName string `json:"server_name"`
	// Authorities contains certificates in PEM format, which are trusted in addition to the system's if CA is empty. Node.js has
	// its own list, so an image for it may have no system's list at all.
	Authorities string `json:"authorities"`
}

// update is a later line from the library.
type update struct {
	Worker string `json:"worker"`
	// Node is the address at which the worker has registered. The library may have found it over HTTP.
	Node string `json:"node"`
	Stop bool   `json:"stop"`

	Open   *folderRequest `json:"open"`
	Loaded *int64         `json:"loaded"`
	Close  *int64         `json:"close"`

	OpenPorts   *portsRequest    `json:"open_ports"`
	Start       *startRequest    `json:"start"`
	CancelStart *int64           `json:"cancel_start"`
	PortsReady  *int64           `json:"ports_ready"`
	PortOutput  *outputRequest   `json:"port_output"`
	CallEnded   *int64           `json:"call_ended"`
	DrainPorts  *endPortsRequest `json:"drain_ports"`
	ClosePorts  *endPortsRequest `json:"close_ports"`
}

// readUpdates returns a channel that is closed at the end of the input, or at a malformed line.
func readUpdates(in *json.Decoder) <-chan update {
	updates := make(chan update)
	go func() {
		defer close(updates)
		for {
			var u update
			if in.Decode(&u) != nil {
				return
			}
			updates <- u
		}
	}()
	return updates
}

// message is a line for the library.
type message struct {
	Name    string `json:"name,omitempty"`
	Resume  string `json:"resume,omitempty"`
	Warning string `json:"warning,omitempty"`
	// IsDetached reports that the process which the library has started is ending, and that the companion goes on.
	IsDetached bool `json:"detached,omitempty"`

	Disk      string  `json:"disk,omitempty"`
	DiskError string  `json:"disk_error,omitempty"`
	Answer    *answer `json:"answer,omitempty"`
	Lost      *int64  `json:"lost,omitempty"`
	Ended     *int64  `json:"ended,omitempty"`
	Info      string  `json:"info,omitempty"`

	// ServesPorts confirms that the companion serves ports. The previous release's libraries refuse a companion without it.
	ServesPorts bool `json:"ports,omitempty"`
}

// answer is the result of a line about a folder or about ports.
type answer struct {
	ID      int64  `json:"id"`
	Path    string `json:"path,omitempty"`
	IsNew   *bool  `json:"is_new,omitempty"`
	Error   string `json:"error,omitempty"`
	IsFinal *bool  `json:"is_final,omitempty"`
	IsStale bool   `json:"is_stale,omitempty"`

	Numbers map[string]int `json:"numbers,omitempty"`
	Output  *string        `json:"output,omitempty"`
}

// output sends messages to the library. As a handler of a logger, it sends the warnings. The library drops repeated ones.
type output struct {
	mu    sync.Mutex
	lines *json.Encoder
}

func (o *output) send(m message) {
	o.mu.Lock()
	defer o.mu.Unlock()
	_ = o.lines.Encode(m) // a closed pipe proves nothing about the parent
}

// Enabled implements slog.Handler.
func (*output) Enabled(_ context.Context, level slog.Level) bool { return level >= slog.LevelWarn }

// Handle implements slog.Handler.
func (o *output) Handle(_ context.Context, r slog.Record) error {
	text := r.Message
	r.Attrs(func(a slog.Attr) bool {
		text += "; " + a.String()
		return true
	})
	if r.Level < slog.LevelWarn {
		o.send(message{Info: text})
	} else {
		o.send(message{Warning: text})
	}
	return nil
}

// WithAttrs implements slog.Handler.
func (o *output) WithAttrs([]slog.Attr) slog.Handler { return o }

// WithGroup implements slog.Handler.
func (o *output) WithGroup(string) slog.Handler { return o }

// infoOutput is a handler that also sends the records of the level info.
type infoOutput struct{ *output }

// Enabled implements slog.Handler.
func (infoOutput) Enabled(_ context.Context, level slog.Level) bool { return level >= slog.LevelInfo }

// resumeState lets a new companion replace a dead one in gossip, without a call to a node.
type resumeState struct {
	identity gossipnet.Identity
	addr     string                     // empty until gossip has started
	cluster  *limpetv1.GetNodesResponse // nil until gossip has started
	disk     string                     // the ID with which the worker registers; the directory may lose it
}

// resumeJSON is the format of the resume text. An upgrade can replace the program while a worker runs, so later releases
// must be able to read it.
type resumeJSON struct {
	Seed    []byte `json:"seed"`
	Addr    string `json:"addr"`
	Cluster []byte `json:"cluster"`
	Disk    string `json:"disk,omitempty"`
}

// errMalformedResume does not quote the text, which contains keys.
var errMalformedResume = errors.New("the resume text is malformed")

func (s resumeState) text() string {
	cluster, _ := proto.Marshal(s.cluster) // the message was decoded before, so it is valid
	text, _ := json.Marshal(resumeJSON{s.identity.Seed(), s.addr, cluster, s.disk})
	return string(text)
}

// parseResume decodes a resume text. For an empty text, it returns a state with a new identity.
func parseResume(text string) (s resumeState, err error) {
	if text == "" {
		s.identity, err = gossipnet.NewIdentity()
		return s, err
	}
	var fields resumeJSON
	cluster := &limpetv1.GetNodesResponse{}
	if json.Unmarshal([]byte(text), &fields) != nil || proto.Unmarshal(fields.Cluster, cluster) != nil {
		return s, errMalformedResume
	}
	if fields.Addr != "" {
		s.addr, s.cluster = fields.Addr, cluster
	}
	s.disk = fields.Disk
	s.identity, err = gossipnet.IdentityFromSeed(fields.Seed)
	return s, err
}

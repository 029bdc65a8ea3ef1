package companion

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"google.golang.org/grpc"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/net/tunnel"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// TestMain also plays a port's server, which ignores SIGTERM if it is "stubborn", and sends its process ID to each connection.
func TestMain(m *testing.M) {
	role := os.Getenv("PORT_SERVER")
	if role == "" {
		os.Exit(m.Run())
	}
	if role == "stubborn" {
		signal.Ignore(syscall.SIGTERM)
	}
	time.AfterFunc(testkit.Patience, func() { os.Exit(1) })
	listener, err := net.Listen("tcp4", "127.0.0.1:"+os.Getenv("PORT"))
	for err == nil {
		var c net.Conn
		if c, err = listener.Accept(); err == nil {
			fmt.Fprintln(c, os.Getpid())
			go func() { _, _ = io.Copy(io.Discard, c); _ = c.Close() }()
		}
	}
	panic(err)
}

// portNode is a node with folders, which also accepts tunnels.
type portNode struct {
	*folderNode

	tunnels chan *tunnel.Session
}

func startPortNode(t *testing.T) *portNode {
	t.Helper()
	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	must(t, err)
	n := &portNode{startFolderNode(t), make(chan *tunnel.Session, 10)}
	n.addr = listener.Addr().String()
	server := grpc.NewServer()
	limpetv1.RegisterMemberServer(server, n)
	go func() { _ = server.Serve(listener) }()
	t.Cleanup(server.Stop)
	return n
}

func (n *portNode) OpenTunnel(stream limpetv1.Member_OpenTunnelServer) error {
	first, err := stream.Recv()
	if err := errors.Join(err, n.admit(stream.Context(), first.GetWorkerId())); err != nil {
		return err
	}
	if err := stream.Send(&limpetv1.TunnelData{Node: "node"}); err != nil {
		return err
	}
	session, err := tunnel.NewOpener(tunnel.NewConn(stream, nil))
	if err != nil {
		return err
	}
	n.tunnels <- session
	<-session.Done()
	return session.Close()
}

func withPorts(cfg *config) { cfg.HasPorts = true }

func serverCommand(t *testing.T, role string) commandLine {
	t.Helper()
	program, err := os.Executable()
	must(t, err)
	return commandLine{Arguments: []string{program}, Cwd: "/", Env: map[string]string{"PORT_SERVER": role}}
}

// answers waits for the answers to count requests, in any order.
func (l *library) answers(count int) map[int64]answer {
	byID := map[int64]answer{}
	for range count {
		a := l.nextAnswer()
		byID[a.ID] = a
	}
	return byID
}

// dialKey requests the port web of the key k with the fence 1. If it connects, it also returns the server's process ID.
func dialKey(t *testing.T, session *tunnel.Session, want limpetv1.PortAnswer_Outcome) (stream *tunnel.Stream, pid int) {
	t.Helper()
	stream, got, err := session.Open(t.Context(), &limpetv1.PortRequest{WorkerId: "w", Space: "work", Key: "k", Fence: 1, Port: "web"})
	if err != nil || got.GetOutcome() != want {
		t.Fatalf("got %v and error %v, want %v", got, err, want)
	}
	if stream != nil {
		_, err = fmt.Fscanln(stream, &pid)
		must(t, err)
	}
	return stream, pid
}

func isRunning(pid int) bool { return syscall.Kill(pid, 0) == nil }

func TestLinesOfPorts(t *testing.T) {
	node := startPortNode(t)
	l := node.startCompanion(t, func(cfg *config) { cfg.HasPorts, cfg.IsDiskOnly, cfg.Disk = true, true, nil })
	if hello := <-l.messages; !hello.ServesPorts {
		t.Fatalf("got %+v, want ports", hello)
	}
	session := <-node.tunnels
	l.send(t, `{"open_ports": {"id": 1, "space": "work", "key": "k", "fence": 1, "folder": 0, "ports": [{"name": "web", "grace_ms": 3600000}]}}`)
	l.send(t, `{"start": {"id": 2, "instance": 1, "port": "web", "arguments": ["sleep", "100"], "cwd": "/", "env": {}}}`)
	must(t, l.in.Encode(update{Start: &startRequest{serverCommand(t, "plain"), 3, 1, "web"}}))
	if got := l.answers(3); got[1].Numbers["web"] == 0 || got[2].Error == "" || got[3].Error != "" {
		t.Fatalf("got %+v, want a number, a replaced start and a completed start", got)
	}
	dialKey(t, session, limpetv1.PortAnswer_NO_INSTANCE)
	l.send(t, `{"cancel_start": 3}`)
	l.send(t, `{"ports_ready": 1}`)
	l.send(t, `{"start": {"id": 4, "instance": 1, "port": "other", "arguments": ["true"]}}`)
	wantAnswer(t, l.nextAnswer(), `{"id":4,"error":"E"}`) // so the line before it has taken effect
	stream, pid := dialKey(t, session, limpetv1.PortAnswer_CONNECTED)

	l.send(t, `{"drain_ports": {"id": 5, "instance": 1, "timeout_ms": 1}}`)
	wantAnswer(t, l.nextAnswer(), `{"id":5}`)
	if _, err := stream.Read(make([]byte, 1)); err == nil {
		t.Error("the drain has left the connection open")
	}
	dialKey(t, session, limpetv1.PortAnswer_NO_INSTANCE)
	l.send(t, `{"ports_ready": 1}`)
	l.send(t, `{"start": {"id": 9, "instance": 1, "port": "none", "arguments": ["true"]}}`)
	wantAnswer(t, l.nextAnswer(), `{"id":9,"error":"E"}`)
	dialKey(t, session, limpetv1.PortAnswer_CONNECTED)
	l.send(t, `{"drain_ports": {"id": 6, "instance": 1, "timeout_ms": 3600000}}`)
	l.send(t, `{"ports_ready": 1}`)
	wantAnswer(t, l.nextAnswer(), `{"id":6}`)
	stream, _ = dialKey(t, session, limpetv1.PortAnswer_CONNECTED)

	l.send(t, `{"close_ports": {"id": 7, "instance": 1}}`)
	l.send(t, `{"close_ports": {"id": 8, "instance": 1}}`)
	if l.nextAnswer(); isRunning(pid) {
		t.Error("a close was answered before the process had ended")
	}
	l.nextAnswer()
	if _, err := stream.Read(make([]byte, 1)); err == nil {
		t.Error("the connection is still open")
	}
	dialKey(t, session, limpetv1.PortAnswer_NO_INSTANCE)
}

func TestLinesOfPortsThatFail(t *testing.T) {
	l := startPortNode(t).startCompanion(t, withPorts)
	for _, c := range [][2]string{
		{`{"open_ports": {"id": 1, "ports": [{"name": "a-b"}]}}`, `{"id":1,"error":"E"}`},
		{`{"open_ports": {"id": 2, "folder": 77, "ports": [{"name": "web"}]}}`, `{"id":2,"error":"E"}`},
		{`{"start": {"id": 3, "instance": 1, "port": "web", "arguments": ["true"]}}`, `{"id":3,"error":"E"}`},
		{`{"ports_ready": 1, "cancel_start": 77, "drain_ports": {"id": 4, "instance": 1}}`, `{"id":4}`},
		{`{"close_ports": {"id": 5, "instance": 77}}`, `{"id":5}`},
	} {
		l.send(t, c[0])
		wantAnswer(t, l.nextAnswer(), c[1])
	}
	l.send(t, `{"open_ports": {"id": 6, "ports": [{"name": "web"}]}}`)
	l.send(t, `{"start": {"id": 7, "instance": 6, "port": "web", "arguments": ["sleep", "100"]}}`)
	l.nextAnswer()
	l.send(t, `{"cancel_start": 7}`)
	wantAnswer(t, l.nextAnswer(), `{"id":7,"error":"E"}`)
	l.next(func(m message) bool { return strings.Contains(m.Warning, errStartCancelled.Error()) })
}

// startWorkspace opens the folder 1 and the ports 2 of the key k, with a server that only SIGKILL ends. It returns the lines with
// which a successor restores them.
func startWorkspace(t *testing.T, l *library) (folderRequest, portsRequest) {
	t.Helper()
	folder := folderRequest{1, "work", "k", 1, l.open(t, 1, "k").Path}
	l.send(t, `{"loaded": 1}`)
	l.nextAnswer()
	ports := portsRequest{ID: 2, Space: "work", Key: "k", Fence: 1, Folder: 1, Ports: []portSettings{{Name: "web"}}}
	must(t, l.in.Encode(update{OpenPorts: &ports}))
	ports.Ports[0].Number, ports.Ports[0].Start, ports.IsReady = l.nextAnswer().Numbers["web"], new(serverCommand(t, "stubborn")), true
	must(t, l.in.Encode(update{PortsReady: &ports.ID}))
	must(t, l.in.Encode(update{Start: &startRequest{*ports.Ports[0].Start, 3, 2, "web"}}))
	wantAnswer(t, l.nextAnswer(), `{"id":3}`)
	return folder, ports
}

func TestFolderStaysLockedUntilTheProcessesHaveEnded(t *testing.T) {
	node := startPortNode(t)
	first := node.startCompanion(t, withPorts)
	startWorkspace(t, first)
	_, pid := dialKey(t, <-node.tunnels, limpetv1.PortAnswer_CONNECTED)
	first.send(t, `{"close": 1}`)
	second := node.startCompanion(t, nil)
	second.send(t, `{"open": {"id": 1, "space": "work", "key": "k", "fence": 2}}`)
	testkit.WaitFor(t, "the report of the lock's holder", func() bool { return node.waits.Load() > 0 })
	first.endParent(t)
	if wantAnswer(t, second.nextAnswer(), `{"id":1,"path":"P","is_new":false}`); isRunning(pid) {
		t.Error("the folder was handed on while its server ran")
	}
}

func TestSuccessorRestoresThePorts(t *testing.T) {
	node := startPortNode(t)
	first := node.startCompanion(t, withPorts)
	folder, ports := startWorkspace(t, first)
	_, oldPID := dialKey(t, <-node.tunnels, limpetv1.PortAnswer_CONNECTED)
	first.endParent(t)

	missing := folderRequest{4, "work", "gone", 1, filepath.Join(node.path, "missing")}
	l := node.startCompanion(t, func(cfg *config) {
		cfg.HasPorts, cfg.Folders = true, []folderRequest{folder, missing}
		cfg.Instances = []portsRequest{ports, {ID: 5, Folder: 4}, {ID: 6, Ports: []portSettings{{Name: "web", Number: 1}}}}
	})
	lost := map[int64]bool{}
	for range 3 {
		lost[*l.next(func(m message) bool { return m.Lost != nil }).Lost] = true
	}
	if !lost[4] || !lost[5] || !lost[6] {
		t.Errorf("got the lost IDs %v, want 4, 5 and 6", lost)
	}
	_, pid := dialKey(t, <-node.tunnels, limpetv1.PortAnswer_CONNECTED)
	env, err := os.ReadFile(fmt.Sprintf("/proc/%d/environ", pid))
	if must(t, err); isRunning(oldPID) || !strings.Contains(string(env), "PORT="+strconv.Itoa(ports.Ports[0].Number)) {
		t.Errorf("the old server still runs, or the new one has the environment %q", env)
	}
}

func TestLinesOfServers(t *testing.T) {
	node := startPortNode(t)
	l := node.startCompanion(t, withPorts)
	session := <-node.tunnels
	l.send(t, `{"open_ports": {"id": 9, "ports": [{"name": "my-web"}]}}`)
	wantAnswer(t, l.nextAnswer(), `{"id":9,"error":"E"}`)
	l.send(t, `{"port_output": {"id": 10, "instance": 9, "port": "web"}}`)
	wantAnswer(t, l.nextAnswer(), `{"id":10,"error":"E"}`)
	l.send(t, `{"open_ports": {"id": 1, "space": "work", "key": "k", "fence": 1, "ports": [{"name": "web", "address": "public"}]}}`)
	l.nextAnswer()
	l.send(t, `{"port_output": {"id": 2, "instance": 1, "port": "web"}}`)
	wantAnswer(t, l.nextAnswer(), `{"id":2,"output":""}`)
	l.send(t, `{"start": {"id": 3, "instance": 1, "port": "web", "arguments": ["sh", "-c", "echo broken; exit 3"], "no_wait": true}}`)
	l.send(t, `{"call_ended": 1, "port_output": {"id": 4, "instance": 1, "port": "web"}}`)
	if got := l.answers(2); got[3].Error != "" || !strings.HasPrefix(*got[4].Output, "broken\nlimpet: ") {
		t.Errorf("got %+v, want a start without an error, and its output", got)
	}

	command := serverCommand(t, "plain")
	command.InLoad = true
	must(t, l.in.Encode(update{PortsReady: new(int64(1)), Start: &startRequest{command, 5, 1, "web"}}))
	wantAnswer(t, l.nextAnswer(), `{"id":5}`)
	_, described, err := session.Open(t.Context(), &limpetv1.PortRequest{WorkerId: "w", Space: "work", Key: "k", Fence: 1, WithOutput: true})
	if must(t, err); !described.GetPorts()[0].GetHasPublicAddress() || !strings.HasPrefix(described.GetPorts()[0].GetOutput(), "broken\n") {
		t.Errorf("got %v, want a public address and the output", described)
	}
	_, pid := dialKey(t, session, limpetv1.PortAnswer_CONNECTED)
	must(t, syscall.Kill(pid, syscall.SIGKILL))
	if got := *l.next(func(m message) bool { return m.Ended != nil }).Ended; got != 1 {
		t.Errorf("got the end of instance %d, want 1", got)
	}
	dialKey(t, session, limpetv1.PortAnswer_NO_INSTANCE)
}

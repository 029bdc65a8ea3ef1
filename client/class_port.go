package limpet

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
	"unicode"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/client/internal/jsontype"
	"github.com/limpet-dev/limpet/internal/worker/member"
	"github.com/limpet-dev/limpet/internal/worker/workerport"
)

// This file gives an instance its ports. Package workerport has the numbers, the processes and all rules.
//
//	folder --> open --> newInstance, Load --> ready --> methods --> drain --> Save, Close --> close --> unlock the folder
//
// The ports become ready only after the whole load, so no request reaches an instance whose Load then fails. Only a free run waits
// for open connections, because at every other end the key may already have another instance. Each end cuts them before Close, in
// which a server's shutdown would wait for them. The ports close after Close, which may still need the server, and before the free
// run is reported, so that the next instance never runs beside the old processes.

// Port lets HTTP requests and WebSockets reach a server of the key's instance, through any node. Declare it as an exported field
// of any class. A class can have up to 8 ports, and then needs no method.
//
//	type Preview struct {
//		limpet.Instance
//		Web limpet.Port `grace:"2m"`
//	}
//
//	func (p *Preview) Load(ctx limpet.Context) error {
//		return p.Web.Start(ctx, limpet.Command{Args: []string{"node", "server.js"}})
//	}
//
// The port's name is the field's name with its leading capitals in lower case, so Web is "web" and API is "api". The tag port sets
// another name, of 1 to 32 ASCII letters, digits and underscores. The tag grace is the time that open requests get when the key
// leaves its worker, from 0s to 1h, and 30s by default. With the tag address:"public", a page's server sees the browser's address in the
// headers of its requests, instead of 127.0.0.1. It needs that if it writes absolute URLs into its pages.
//
// Programs send requests to /api/v1/port/CLASS/KEY/PORT/PATH at any node, and browsers open the result of [Client.CreateURL]. The
// first request loads the key. Requests run beside the key's calls and beside each other, and commit nothing.
type Port struct {
	opened *openedPorts
	name   string
}

// openedPorts has the ports of one instance.
type openedPorts struct {
	*workerport.Instance

	isLoaded atomic.Bool
}

// loadTimeout is the timeout of the method with which nodes load a key.
const loadTimeout = 10 * time.Minute

// Command describes the process of a [Port].
type Command struct {
	// Args contains the program and its arguments. No shell reads them. A program without a slash is looked up in the PATH that the
	// process gets, and a relative path starts at Dir.
	Args []string
	// Dir is the working directory. The default is the worker's.
	Dir string
	// Env contains environment variables. Beside them, the process gets only the worker's PATH, HOME and LANG, and PORT, which
	// is always the port's number.
	Env map[string]string
	// NoWait makes [Port.Start] return at once. Requests then wait for the server, or get its error, also for a missing program or
	// directory. Use it wherever an edit can break the server, so that the key still loads, and a method can repair it.
	NoWait bool
}

var errUnboundPort = errors.New("limpet: this Port belongs to no key: declare it as a field of a class, " +
	"use it only in methods and hooks, and don't assign to it")

// Number returns the number on 127.0.0.1 at which the server must listen. It is reserved for this instance until Close has returned.
// A server in the worker's own process must stop listening in Close.
//
// Number panics unless a worker has loaded the instance, because a server would take 0 for any free number.
func (p Port) Number() int {
	if p.opened == nil {
		panic(errUnboundPort.Error())
	}
	return p.opened.Number(p.name)
}

// Start starts a process, and returns when it listens at [Port.Number]. If the process ends first, the error has its last output.
// If ctx ends first, Start ends the process. Afterwards, ctx has no effect. With [Command.NoWait], Start ignores ctx.
//
// The process ends with the instance, also if the worker is killed, together with its process group, and on Linux with all its
// descendants. Another Start replaces it. On Windows, no process can be started.
//
// If the start fails, or the process ends by itself, a later request starts it again. If Load has waited until the process listened,
// the whole instance is saved, closed and loaded again instead, because the rest of Load may have prepared the server.
func (p Port) Start(ctx context.Context, command Command) error {
	if p.opened == nil {
		return errUnboundPort
	}
	err := p.opened.Start(ctx, p.name, workerport.Command{
		Args: command.Args, Dir: command.Dir, Env: command.Env, NoWait: command.NoWait, InLoad: !command.NoWait && !p.opened.isLoaded.Load(),
	})
	if err != nil {
		return fmt.Errorf("limpet: %w", err)
	}
	return nil
}

// Output returns the latest lines that the port's processes in this instance have written to standard output and standard error, up
// to 64 KiB of valid UTF-8. A line that begins with "limpet:" follows each process that has ended or couldn't start. If a process is
// still starting, Output first waits up to 10 s until it listens or ends.
func (p Port) Output(ctx context.Context) (string, error) {
	if p.opened == nil {
		return "", errUnboundPort
	}
	text, err := p.opened.Output(ctx, p.name)
	if err != nil {
		return "", fmt.Errorf("limpet: %w", err)
	}
	return text, nil
}

// portField is a field of an instance whose type is [Port].
type portField struct {
	workerport.PortSpec

	index []int
}

// findPortFields returns the ports of instances of the type t. It also searches embedded structs.
func findPortFields(t reflect.Type) (ports []portField, _ error) {
	if t = jsontype.WithoutPointers(t); t.Kind() != reflect.Struct {
		return nil, nil
	}
	for _, f := range reflect.VisibleFields(t) {
		if jsontype.WithoutPointers(f.Type) != reflect.TypeFor[Port]() {
			continue
		}
		port, err := readPortTags(f)
		switch unsettable := checkSettable(t, f); {
		case unsettable != nil:
			err = unsettable
		case slices.ContainsFunc(ports, func(other portField) bool { return other.Name == port.Name }):
			err = fmt.Errorf("another port also has the name %q: choose a different name with the tag port", port.Name)
		case len(ports) == limpetv1.MaxPorts:
			err = fmt.Errorf("the class has too many ports: the limit is %d", limpetv1.MaxPorts)
		}
		if err != nil {
			return ports, fmt.Errorf("the Port in the field %s: %w", f.Name, err)
		}
		ports = append(ports, port)
	}
	return ports, nil
}

func readPortTags(f reflect.StructField) (port portField, err error) {
	port.index, port.Name, port.Grace = f.Index, nameOfField(f, "port"), limpetv1.DefaultPortGrace
	if grace, hasGrace := f.Tag.Lookup("grace"); hasGrace {
		if port.Grace, err = time.ParseDuration(grace); err != nil || port.Grace < 0 || port.Grace > limpetv1.MaxPortGrace {
			return port, fmt.Errorf("the tag grace is %q: must be a duration from 0s to 1h, such as 30s", grace)
		}
	}
	if address, hasAddress := f.Tag.Lookup("address"); hasAddress {
		if port.HasPublicAddress = address == "public"; !port.HasPublicAddress && address != "local" {
			return port, fmt.Errorf("the tag address is %q: must be local or public", address)
		}
	}
	return port, workerport.CheckName(port.Name)
}

// nameOfField returns the value of a tag, or else the field's name with its leading capitals in lower case.
func nameOfField(f reflect.StructField, tag string) string {
	if name, hasName := f.Tag.Lookup(tag); hasName {
		return name
	}
	rest := strings.TrimLeftFunc(f.Name, unicode.IsUpper)
	return strings.ToLower(strings.TrimSuffix(f.Name, rest)) + rest
}

func (c *class) hasPorts() bool { return len(c.ports) > 0 }

// portOptions returns the options with which a worker registers the class's ports, or nil.
func (c *class) portOptions() *limpetv1.PortOptions {
	if !c.hasPorts() {
		return nil
	}
	return &limpetv1.PortOptions{KeepMs: c.options.Keep.Milliseconds()}
}

// addLoadMethod adds the method with which a node loads an instance for a request.
func addLoadMethod[T Stateful](c *Class[T]) {
	load := func(T, Context, *struct{}) (*struct{}, error) { return nil, nil } //nolint:nilnil // its result is null in all languages
	declareMethod(c, limpetv1.LoadMethod, load, WithExecutionTimeout(loadTimeout), methodOption(func(m *methodSettings) { m.isOfLibrary = true }))
}

// keepTunnels lets the nodes reach the ports of the worker's instances, until ctx ends.
func (w *Worker) keepTunnels(ctx context.Context) {
	member.Tunnels{
		Nodes: w.client.nodes, Headers: []string{limpetv1.HeaderIncarnation, w.incarnation}, WorkerID: w.ID, Handle: w.ports.Handle,
		Logger: w.client.cfg.warningLogger().With("worker", w.name),
	}.Run(ctx)
}

// killPorts ends the remaining processes of the worker's ports at once, and refuses new ones.
func (w *Worker) killPorts() {
	if w.ports != nil {
		w.ports.Kill()
	}
}

// openPorts reserves the numbers for a new instance, if the class has ports. The entry must have its folder, because the processes
// keep the folder locked. removeInstance closes the ports.
func (s *instanceSet) openPorts(e *instanceEntry, fence int64) error {
	if !s.class.hasPorts() {
		return nil
	}
	spec := workerport.Spec{Space: s.class.name, Key: e.key, Fence: fence}
	for _, port := range s.class.ports {
		spec.Ports = append(spec.Ports, port.PortSpec)
	}
	if e.folder != nil {
		spec.Lock = e.folder.LockFile()
	}
	ports, err := s.worker.ports.Open(spec)
	if err != nil {
		s.log.Error("limpet: failed to open the ports of a key", "key", e.key, "error", err)
		return fmt.Errorf("%s: %w", s.title(e), err)
	}
	e.ports.Store(&openedPorts{Instance: ports})
	return nil
}

// bindPorts sets the fields of a new instance.
func (s *instanceSet) bindPorts(e *instanceEntry) {
	for _, port := range s.class.ports {
		reflect.ValueOf(e.instance).Elem().FieldByIndex(port.index).Set(reflect.ValueOf(Port{e.ports.Load(), port.Name}))
	}
}

// admitRequests lets requests reach the ports of a loaded instance. Each call does that, because a free run may have drained them,
// and then been given up.
func (e *instanceEntry) admitRequests() {
	if ports := e.ports.Load(); ports != nil {
		ports.isLoaded.Store(true)
		ports.Ready()
	}
}

// endRestartPauses lets the next request start an ended server at once, because a method may have repaired its files.
func (e *instanceEntry) endRestartPauses() {
	if ports := e.ports.Load(); ports != nil {
		ports.CallEnded()
	}
}

// hasLostServer reports whether a server that the instance's Load has awaited has ended. It doesn't need the lock of the key.
func (e *instanceEntry) hasLostServer() bool {
	ports := e.ports.Load()
	return ports != nil && ports.NeedsReload()
}

// closeAfterLostServer saves and closes an instance, so that the attempt loads a new one. After a failed Save, the instance stays
// without its requests, as in a free run. A method may then repair what can't be saved, unless the method depends on the reload.
func (s *instanceSet) closeAfterLostServer(task *taskContext, e *instanceEntry, m *methodSettings) error {
	e.gate.shut(sharedGrace)
	e.hasChanges.Store(true) // requests can have changed the instance without a method
	err := s.save(task, e)
	if err == nil || givesUpChanges(err) || e.instance == nil {
		s.drop(e, "Save has failed") // a saved instance has no changes to report
		return nil
	}
	e.gate.open(loadedInstance{e.instance, e.fence, e.state, e.folder})
	if m.isOfLibrary {
		return fmt.Errorf("%w. The key has lost its server, and is loaded again when Save succeeds. To give up its changes, "+
			"return limpet.NonRetryable from Save, or release the key and cancel that run with --discard-state", err)
	}
	if m.save {
		return err
	}
	return nil
}

// drainPorts refuses new connections, and waits for the open ones. It leaves half of the free run's time for Save and Close.
// The nodes have usually closed their connections before the free run, so it returns at once.
func (s *instanceSet) drainPorts(ctx context.Context, e *instanceEntry) {
	ports := e.ports.Load()
	if ports == nil {
		return
	}
	remaining := cleanupTimeout
	if deadline := s.worker.stopDeadline.Load(); deadline != nil {
		remaining = min(remaining, time.Until(*deadline))
	}
	ctx, cancel := context.WithTimeout(ctx, remaining/2)
	defer cancel()
	ports.Drain(ctx)
}

// cutRequests refuses new connections, and cuts the open ones at once. The processes go on.
//
//nolint:contextcheck,nolintlint // it never waits; contextcheck reads this line itself
func (e *instanceEntry) cutRequests() {
	if ports := e.ports.Load(); ports != nil {
		ended, end := context.WithCancel(context.Background())
		end()
		ports.Drain(ended)
	}
}

// closePorts cuts the connections of an instance, and waits until its processes have ended. It doesn't need the lock of the key, so
// a method that never returns can't keep a server alive.
func (e *instanceEntry) closePorts() {
	if ports := e.ports.Load(); ports != nil {
		ports.Close()
	}
}

// closeEach calls closeOne for all items, and waits for the calls. In a class with ports, they run in parallel, because each
// process can take seconds to end.
func closeEach[T any](c *class, items []T, closeOne func(T)) {
	var closing sync.WaitGroup
	defer closing.Wait()
	for _, item := range items {
		if c.hasPorts() {
			closing.Go(func() { closeOne(item) })
		} else {
			closeOne(item)
		}
	}
}

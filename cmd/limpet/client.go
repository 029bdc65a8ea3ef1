package main

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/google/uuid"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/resolver/manual"
	"google.golang.org/grpc/status"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cmd/limpet/internal/output"
	"github.com/limpet-dev/limpet/internal/net/frozennode"
	"github.com/limpet-dev/limpet/internal/net/tlsfiles"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/apierror"
)

// client contains the flags of all commands that connect to a cluster. Its methods find the nodes and the token, call
// the nodes, and print results.
type client struct {
	io            stdio
	commandLine   []string // all words after the name of the program
	addr          string
	token         string
	tokenFile     string
	context       string // value of --context
	output        string
	noHeaders     bool
	timeout       time.Duration
	shownWarnings []string // warnings that were printed
	typedToken    string   // token that the user typed
	// addrFromToken is true if the addresses of the nodes come from the token.
	addrFromToken bool
	// hasUsedLocalNode is true if no node has answered at these addresses, so that a call went to localAddr.
	hasUsedLocalNode bool
	localAddr        string // address to try for a node on this machine
	// acceptsNodes is true if the nodes have passed checkNodeLevel, or if the command works with all releases.
	acceptsNodes bool
	tls          tlsfiles.Settings
	contextStore *contextStore    // nil until the file with the contexts is read
	watchOutput  io.Writer        // the real output while --watch collects each result in io.out; otherwise nil
	silent       bool             // print no warnings and ask no questions, as for shell completion
	progress     *output.Progress // nil unless the command shows its progress
}

// hasPort reports whether addr is a host followed by a numeric port.
func hasPort(addr string) bool {
	_, port, err := net.SplitHostPort(addr)
	if err != nil {
		return false
	}
	_, err = strconv.ParseUint(port, 10, 16)
	return err == nil
}

// warn prints a warning, unless it has printed the same warning before.
func (c *client) warn(text string) {
	if slices.Contains(c.shownWarnings, text) {
		return
	}
	c.shownWarnings = append(c.shownWarnings, text)
	if c.silent {
		return
	}
	if c.isForPrograms() {
		_ = output.Write(c.io.err, c.output, map[string]any{"warning": text})
		return
	}
	c.progress.Clear()
	_, _ = fmt.Fprintln(c.io.err, "limpet: warning: "+text)
}

// dial opens a connection that tries the addresses in order, with TLS unless config is nil.
func dial(addrs []string, config func() *tls.Config) (*grpc.ClientConn, error) {
	return dialWith(addrs, grpc.WithTransportCredentials(tlsfiles.Credentials(config)))
}

// dialNodes returns a connection for each address. Each starts with a different node, and uses one of the others if it
// can't reach that node. Calls at a node that freezes fail with Unavailable, if another node answers.
func dialNodes(addrs []string, config func() *tls.Config) (nodes failoverConns, closeAll func(), err error) {
	var conns []*grpc.ClientConn
	closeAll = func() {
		for _, conn := range conns {
			_ = conn.Close()
		}
	}
	for i := range addrs {
		watch := frozennode.NewWatch(func() bool {
			_, ok := frozennode.FirstAnswering(slices.Concat(conns[:i], conns[i+1:]))
			return ok
		})
		conn, err := dialWith(slices.Concat(addrs[i:], addrs[:i]), watch.DialOptions(tlsfiles.Credentials(config))...)
		if err != nil {
			closeAll()
			return nil, nil, err
		}
		conns, nodes = append(conns, conn), append(nodes, conn)
	}
	if len(addrs) > 1 {
		return nodes, closeAll, nil
	}
	second, err := dial(addrs, config)
	if err != nil {
		closeAll()
		return nil, nil, err
	}
	return failoverConns{redialingConn{nodes[0], second}}, func() { _, _ = conns[0].Close(), second.Close() }, nil
}

func dialWith(addrs []string, opts ...grpc.DialOption) (*grpc.ClientConn, error) {
	r := manual.NewBuilderWithScheme("limpet")
	var list []resolver.Address
	for _, a := range addrs {
		list = append(list, resolver.Address{Addr: a, ServerName: a})
	}
	r.InitialState(resolver.State{Addresses: list})
	const largest = 64 << 20
	// Pings end a call without a time limit, such as a restore, if its only node freezes. A node that works sends its own
	// pings more often, so it gets none.
	opts = append(opts, grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: time.Minute, Timeout: time.Minute}))
	conn, err := grpc.NewClient("limpet:///cluster", append(opts, grpc.WithResolvers(r), grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(largest)))...)
	if err != nil {
		return nil, fmt.Errorf("connect to %s: %w", strings.Join(addrs, ", "), err)
	}
	return conn, nil
}

// do calls the API for operators. It tries the nodes one after the other until one of them can answer. If timeout is 0,
// the call has no time limit.
func (c *client) do(ctx context.Context, timeout time.Duration, do func(context.Context, limpetv1.AdminClient) error) error {
	return c.call(ctx, timeout, func(ctx context.Context, conn grpc.ClientConnInterface) error {
		return do(ctx, limpetv1.NewAdminClient(conn))
	})
}

// call calls any gRPC service of the nodes. It tries the nodes one after the other until one of them can answer. If
// timeout is 0, the call has no time limit.
func (c *client) call(ctx context.Context, timeout time.Duration, call func(context.Context, grpc.ClientConnInterface) error) error {
	if err := c.checkOutput(); err != nil {
		return err
	}
	addrs, err := c.nodeAddrs()
	if err != nil {
		return err
	}
	token, err := c.requireToken()
	if err != nil {
		return err
	}
	secure, err := c.tlsConfig()
	if err != nil {
		return err
	}
	nodes, closeAll, err := dialNodes(addrs, secure)
	if err != nil {
		return err
	}
	defer closeAll()
	ctx = metadata.AppendToOutgoingContext(ctx, "authorization", "bearer "+token)
	if timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, timeout)
		defer cancel()
	}
	checkedCall := func(ctx context.Context, conn grpc.ClientConnInterface) error {
		if err := c.checkNodeLevel(ctx, conn); err != nil {
			return err
		}
		return call(ctx, &warningConn{ClientConnInterface: conn, warn: c.warn})
	}
	err = checkedCall(ctx, nodes)
	if c.addrFromToken && !slices.Contains(addrs, c.localAddr) && failedToConnect(err) {
		err = callLocalNode(ctx, c.localAddr, secure, err, checkedCall)
		c.hasUsedLocalNode = err == nil
	}
	if err != nil {
		if errors.Is(ctx.Err(), context.DeadlineExceeded) { // gRPC reports a timeout with various messages
			err = status.Errorf(codes.DeadlineExceeded, "no answer within %s", timeout)
		}
		err = errorFromStatus(err, addrs)
		switch exitCodeOf(err) {
		case exitDenied:
			_, from := c.findToken()
			return fmt.Errorf("%w (address %s, token from %s)%s", err, strings.Join(addrs, ", "), from, c.overrideHint())
		case exitUnavailable:
			return fmt.Errorf("%w%s", err, c.overrideHint())
		}
		return err
	}
	return nil
}

// failedToConnect reports whether a call failed before it was sent, because no connection could be opened.
func failedToConnect(err error) bool {
	return status.Code(err) == codes.Unavailable && strings.Contains(status.Convert(err).Message(), "Error while dialing")
}

// callLocalNode repeats a call at the node on this machine, because no node has answered at the addresses in the token.
// These addresses are for SDKs, and may be unreachable from the node itself or its container. If the node at
// local does not answer either, or rejects the token because it belongs to another cluster, callLocalNode returns
// unreached, the error of the first attempt.
func callLocalNode(ctx context.Context, local string, secure func() *tls.Config, unreached error, call func(context.Context, grpc.ClientConnInterface) error) error {
	conn, err := dial([]string{local}, secure)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	err = call(ctx, failoverConns{conn})
	switch status.Code(err) {
	case codes.Unavailable, codes.Unauthenticated, codes.PermissionDenied, codes.DeadlineExceeded:
		return unreached
	}
	return err
}

// errorFromStatus converts a gRPC status to an error with an exit code. It returns other errors unchanged.
func errorFromStatus(err error, addrs []string) error {
	st, ok := status.FromError(err)
	if !ok {
		return err
	}
	text := errors.New(input.Line(statusMessage(st))) // the message may contain text of other users
	var refusal *errdetails.ErrorInfo
	for _, d := range st.Details() {
		if info, ok := d.(*errdetails.ErrorInfo); ok {
			refusal = info
		}
	}
	code := apierror.ExitCode(err)
	if code == exitUnavailable {
		return &exitError{code: code, err: fmt.Errorf("%s: %w%s", strings.Join(addrs, ", "), text, unansweredHint(st))}
	}
	return &exitError{code: code, err: text, refusal: refusal}
}

// statusMessage returns the message of a status. If no connection could be opened, gRPC wraps the reason in its own
// words, which statusMessage removes.
func statusMessage(st *status.Status) string {
	text := st.Message()
	if _, reason, ok := strings.Cut(text, "server preface"); ok {
		if mentionsTLS(reason) {
			return strings.Trim(reason, `: "`)
		}
		return "the server does not speak gRPC"
	}
	if _, reason, ok := strings.Cut(text, "Error while dialing: "); ok {
		if _, short, ok := strings.Cut(reason, ": connect: "); ok {
			reason = short
		}
		return "could not connect: " + strings.TrimSuffix(reason, `"`)
	}
	return text
}

// mentionsTLS reports whether an error text is about TLS. Package tlsfiles has then added a hint to it.
func mentionsTLS(text string) bool { return strings.Contains(strings.ToLower(text), "tls") }

// unansweredHint returns a hint for a call without an answer. It has to look at the text of the status, because gRPC
// reports the reason only there.
func unansweredHint(st *status.Status) string {
	switch text := st.Message(); {
	case mentionsTLS(text):
		return ""
	case strings.Contains(text, "server preface"):
		return "; use the gRPC port of a node, which is 7077 by default, not its HTTP port"
	case failedToConnect(st.Err()):
		return "; is a node running there?"
	}
	return "; does the cluster have a leader? /readyz on the HTTP port of a node shows what the node waits for"
}

func formatAge(ms int64) string {
	if ms == 0 {
		return "-"
	}
	return formatSeconds(time.Since(time.UnixMilli(ms)).Seconds())
}

func formatSeconds(s float64) string { return output.Seconds(s) }

func orDash(s string) string {
	if s == "" {
		return "-"
	}
	return s
}

// failoverConns contains connections to several nodes. Each call goes to the first node that can process it. A node
// that has just started, or that has lost the connection to the others, answers but can't process calls. All attempts
// have the same request ID, so that the cluster executes the call only once.
type failoverConns []grpc.ClientConnInterface

// Invoke implements [grpc.ClientConnInterface].
func (n failoverConns) Invoke(ctx context.Context, method string, args, reply any, opts ...grpc.CallOption) error {
	ctx = metadata.AppendToOutgoingContext(ctx, limpetv1.HeaderRequestID, uuid.NewString())
	var first error
	for _, c := range n {
		err := c.Invoke(ctx, method, args, reply, opts...)
		if status.Code(err) != codes.Unavailable || ctx.Err() != nil {
			return err
		}
		if first == nil {
			first = err
		}
	}
	return first
}

// NewStream implements [grpc.ClientConnInterface]. It always uses the first node.
func (n failoverConns) NewStream(ctx context.Context, desc *grpc.StreamDesc, method string, opts ...grpc.CallOption) (grpc.ClientStream, error) {
	return n[0].NewStream(ctx, desc, method, opts...)
}

// redialingConn uses a second connection to the same address, if the first has ended before the server greeted, and so
// before any call was sent. A proxy ends its connections to a frozen node, and passes the next one to another node.
type redialingConn struct{ first, second grpc.ClientConnInterface }

// Invoke implements [grpc.ClientConnInterface].
func (c redialingConn) Invoke(ctx context.Context, method string, args, reply any, opts ...grpc.CallOption) error {
	if err := c.first.Invoke(ctx, method, args, reply, opts...); !endedBeforeGreeting(err) {
		return err
	}
	return c.second.Invoke(ctx, method, args, reply, opts...)
}

// NewStream implements [grpc.ClientConnInterface].
func (c redialingConn) NewStream(ctx context.Context, desc *grpc.StreamDesc, method string, opts ...grpc.CallOption) (grpc.ClientStream, error) {
	if stream, err := c.first.NewStream(ctx, desc, method, opts...); !endedBeforeGreeting(err) {
		return stream, err
	}
	return c.second.NewStream(ctx, desc, method, opts...)
}

// endedBeforeGreeting reports whether a connection has failed during the handshake of TLS or HTTP/2.
func endedBeforeGreeting(err error) bool {
	text := status.Convert(err).Message()
	return status.Code(err) == codes.Unavailable && (strings.Contains(text, "server preface") || strings.Contains(text, "handshake failed"))
}

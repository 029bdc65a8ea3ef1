package main

import (
	"bytes"
	"context"
	"net"
	"path"
	"slices"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/badinput"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/internal/text/storedjson"
)

// fakeNode is a fake node that answers all calls. All strings in its responses have the value of the field text.
type fakeNode struct {
	text string
	code codes.Code // status code of all calls; if it is not OK, text is the error message
	// onCall is called with the name of the method and the request of each call. It can be nil.
	onCall func(method string, request proto.Message)
	// value returns the value for a field of a response. If it is nil, all strings have the value of the field text,
	// and all booleans but frees_key are true.
	value badinput.ValidValue
}

func (n *fakeNode) serve(_ any, stream grpc.ServerStream) error {
	method, _ := grpc.MethodFromServerStream(stream)
	d, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(strings.ReplaceAll(strings.TrimPrefix(method, "/"), "/", ".")))
	if err != nil {
		return err
	}
	m, ok := d.(protoreflect.MethodDescriptor)
	if !ok {
		return status.Error(codes.Unimplemented, method)
	}
	in, out := newMessage(m.Input()), newMessage(m.Output())
	if err := stream.RecvMsg(in); err != nil {
		return err
	}
	caller, isLevelCheck := out.(*limpetv1.GetCallerResponse) // each command begins with this call
	if n.onCall != nil && !isLevelCheck {
		n.onCall(path.Base(method), in)
	}
	if n.code != codes.OK {
		return status.Error(n.code, n.text)
	}
	n.fill(out)
	if isLevelCheck {
		caller.NodeLevel = state.NewestLevel
	}
	return stream.SendMsg(out)
}

func (n *fakeNode) fill(out proto.Message) {
	if n.value != nil {
		badinput.Fill(out.ProtoReflect(), n.value)
		return
	}
	badinput.Fill(out.ProtoReflect(), func(f protoreflect.FieldDescriptor) any {
		switch f.Kind() {
		case protoreflect.StringKind:
			return n.text
		case protoreflect.BoolKind:
			return f.Name() != "frees_key" // commands for several runs leave free runs out
		case protoreflect.MessageKind:
			return ""
		}
		return nil
	})
}

func newMessage(d protoreflect.MessageDescriptor) proto.Message {
	kind, err := protoregistry.GlobalTypes.FindMessageByName(d.FullName())
	if err != nil {
		panic(err) // only if a message of this module is missing
	}
	return kind.New().Interface()
}

func (n *fakeNode) start(tb testing.TB) string {
	tb.Helper()
	var l net.ListenConfig
	at, err := l.Listen(tb.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		tb.Fatal(err)
	}
	s := grpc.NewServer(grpc.UnknownServiceHandler(n.serve))
	go func() { _ = s.Serve(at) }()
	tb.Cleanup(s.Stop)
	return at.Addr().String()
}

// commandLinesOf returns a command line for each command that calls a node, with the required arguments. If a command
// has the flag --wait, there is a second line with this flag.
func commandLinesOf(cmd *cobra.Command) (out [][]string) {
	if len(cmd.Commands()) > 0 {
		for _, c := range cmd.Commands() {
			out = append(out, commandLinesOf(c)...)
		}
		return out
	}
	line := strings.Fields(cmd.CommandPath())[1:]
	for _, name := range requiredArgs(cmd) {
		if strings.Contains(name, "=") {
			name, _, _ = strings.Cut(name, "|")
		}
		line = append(line, strings.TrimSuffix(name, "[/KEY]"))
	}
	if cmd.Flags().Lookup("yes") != nil {
		line = append(line, "--yes")
	}
	for _, flag := range []string{"--wait"} {
		if f := cmd.Flags().Lookup(flag[2:]); f != nil && f.Value.Type() == "bool" {
			out = append(out, append(slices.Clip(line), flag))
		}
	}
	return append(out, line)
}

func nodeCommands() (out [][]string) {
	for _, group := range newRoot(stdio{strings.NewReader(""), &bytes.Buffer{}, &bytes.Buffer{}}).Commands() {
		switch group.Name() {
		case "run", "workflow", "worker", "pin", "key", "cluster", "audit", "token", "check", "disk":
			out = append(out, commandLinesOf(group)...)
		}
	}
	return out
}

// firstControlCharacter returns the first control character that a terminal would execute, or "".
func firstControlCharacter(text string) string {
	for _, c := range text {
		if c != '\n' && input.Line(string(c)) != string(c) {
			return string(c)
		}
	}
	return ""
}

// textsToEscape returns the bad texts that a response of a node can contain.
func textsToEscape() []badinput.Text {
	return slices.DeleteFunc(badinput.Texts(), func(x badinput.Text) bool { return !utf8.ValidString(x.Value) })
}

// If commands printed control characters, the name of a worker could clear the screen of a user who lists the workers,
// and a line break in the name would break the table.
func TestOutputEscapesControlCharacters(t *testing.T) {
	joined := badinput.Text{Name: "all short texts together"}
	for _, x := range textsToEscape() {
		if len(x.Value) < 100 {
			joined.Value += x.Value
		}
	}
	checkEscaping(t, joined)
}

func TestOutputEscapesControlCharacters_Release(t *testing.T) { checkEscaping(t, textsToEscape()...) }

// checkEscaping lets a node answer each command with each text, as a result and as an error.
func checkEscaping(t *testing.T, texts ...badinput.Text) {
	t.Helper()
	testkit.SkipSlow(t)
	n := &fakeNode{}
	addr := n.start(t)
	const token = "eyJhbGciOiJFUzI1NiJ9.e30.eA" // its payload is empty
	ask := func(args ...string) (out, errs string) {
		var o, e bytes.Buffer
		run(context.Background(), append(args, "--addr", addr, "--token", token), stdio{strings.NewReader(storedjson.ExampleLine), &o, &e}) // for `key import`
		return o.String(), e.String()
	}
	cells := 0
	for _, args := range nodeCommands() {
		n.text, n.code = "x", codes.OK
		plain, errs := ask(args...)
		if plain == "" {
			t.Errorf("%v prints nothing: %s", args, errs)
		}
		for _, bad := range texts {
			n.text = bad.Value
			for _, as := range []string{"table", "json"} {
				n.code = codes.OK
				out, errs := ask(append(args, "-o", as)...)
				if c := firstControlCharacter(out + errs); c != "" {
					t.Errorf("%v -o %s prints %q for %s", args, as, c, bad.Name)
				}
				if got, want := strings.Count(out, "\n"), strings.Count(plain, "\n"); as == "table" && got != want && strings.TrimSpace(bad.Value) != "" {
					t.Errorf("%v prints %d lines for %s, and %d for x", args, got, bad.Name, want)
				}
				n.code = codes.FailedPrecondition
				if _, errs = ask(append(args, "-o", as)...); firstControlCharacter(errs) != "" || (as == "table" && strings.Count(errs, "\n") > 2) {
					t.Errorf("%v -o %s prints %q for the error %s", args, as, errs, bad.Name)
				}
				cells++
			}
		}
	}
	t.Logf("%d commands, %d answers", len(nodeCommands()), cells)
}

func TestTheEventsOfATaskShowTheMessageOfItsError(t *testing.T) {
	var out bytes.Buffer
	c := &client{io: stdio{nil, &out, &out}}
	if err := c.showEvents([]*limpetv1.TaskRunInfo{{Name: "a", Events: []*limpetv1.TaskEventInfo{
		{Code: "FAILED", Text: "it failed", Error: `{"message":"no such card","stack":"Error: no such card\n    at x"}`},
	}}}); err != nil {
		t.Fatal(err)
	}
	if got := out.String(); !strings.Contains(got, "it failed: no such card") || strings.Contains(got, "stack") {
		t.Errorf("%s", got)
	}
}

// SDKs send the stack trace with the error of a task, some of them as JSON. The explanation must contain only the
// message.
func TestExplanationOmitsStackTrace(t *testing.T) {
	hideClusters(t)
	at := (&fakeNode{text: `{"message":"boom","stack":"Error: boom at f"}`}).start(t)
	code, out, _ := runCLI(t, "explain", "r", "--addr", at, "--token", "x")
	var lines []string
	for line := range strings.Lines(out) {
		if strings.Contains(line, "because") {
			lines = append(lines, strings.Join(strings.Fields(line), " "))
		}
	}
	if code != exitOK || len(lines) == 0 || lines[0] != "because boom" {
		t.Errorf("exit %d with the lines %q, want exit 0 and the message without the stack", code, lines)
	}
}

func TestAuditEntryWithoutTargetShowsDash(t *testing.T) {
	n := &fakeNode{value: func(f protoreflect.FieldDescriptor) any {
		switch f.Name() {
		case "acts":
			return ""
		case "action":
			return "snapshot save"
		case "to":
			return "all of it"
		}
		return nil
	}}
	t.Setenv("LIMPET_TOKEN", "x")
	code, out, errs := runCLI(t, "audit", "--addr", n.start(t), "--no-headers")
	if code != exitOK || !strings.Contains(out, "snapshot save  -  all of it  -") {
		t.Errorf("exit %d: %s%s, want exit 0 and a dash for the missing target", code, out, errs)
	}
}

package transport_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"regexp"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/limpet-dev/limpet/internal/testtools/badinput"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// stringField is a string field in a message, and a function that changes its value.
type stringField struct {
	path  string
	field protoreflect.FieldDescriptor
	set   func(string)
}

// stringFields returns all string fields of a message, and of the messages in it. All fields must have values. at is
// the path of the message.
func stringFields(m protoreflect.Message, at string) (out []stringField) {
	m.Range(func(f protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		name := at + string(f.Name())
		switch {
		case f.IsMap():
		case f.IsList() && f.Message() != nil:
			out = append(out, stringFields(v.List().Get(0).Message(), name+"[0].")...)
		case f.Message() != nil:
			out = append(out, stringFields(v.Message(), name+".")...)
		case f.Kind() != protoreflect.StringKind:
		case f.IsList():
			out = append(out, stringField{name + "[0]", f, func(text string) { v.List().Set(0, protoreflect.ValueOfString(text)) }})
		default:
			out = append(out, stringField{name, f, func(text string) { m.Set(f, protoreflect.ValueOfString(text)) }})
		}
		return true
	})
	return out
}

// unknownValue returns a text with the same form as an id or a name, but which no object has.
func unknownValue(of string) string {
	return strings.Map(func(r rune) rune {
		switch {
		case r >= '0' && r <= '8':
			return r + 1
		case r >= 'a' && r <= 'e':
			return r + 1
		}
		return r
	}, of)
}

// callDependentPattern matches the parts that differ between two equal answers: new ids, times, durations and version numbers.
var callDependentPattern = regexp.MustCompile(`\d{4}-\d\d-\d\dT[0-9:.]+|"order":"\d+"|[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}|\d{10,}|\d+\.\d+|\d+(\.\d+)?m?s\b`)

// normalizeAnswer returns an answer in a form that can be compared: it replaces the text that the caller has sent, and
// all parts that always differ.
func normalizeAnswer(answer, sent string) string {
	return callDependentPattern.ReplaceAllString(strings.ReplaceAll(answer, sent, "<sent>"), "<new>")
}

// callText makes a call and returns the answer as a text. This is the first message, or the status with all details. If
// a stream stays open without a message, the text is "a stream".
func (d *tenantEnv) callText(m protoreflect.MethodDescriptor, msg proto.Message) string {
	wire, err := proto.Marshal(msg)
	if err != nil {
		d.t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(withVictimIncarnation(transporttest.Context(d.t)))
	defer cancel()
	name := "/" + string(m.Parent().FullName()) + "/" + string(m.Name())
	var answer []byte
	if !m.IsStreamingClient() && !m.IsStreamingServer() {
		err = d.rawConn.Invoke(ctx, name, &wire, &answer)
		return answerText(d.t, m, answer, err)
	}
	s, err := d.rawConn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true, ClientStreams: true}, name)
	if err == nil {
		err = s.SendMsg(&wire)
	}
	if err != nil && !errors.Is(err, io.EOF) { // if the stream has ended, the code below reads its error
		d.t.Fatal(err)
	}
	_ = s.CloseSend()
	if !m.IsStreamingClient() {
		if head, err := s.Header(); err == nil && head != nil {
			return "a stream"
		}
	}
	if err = s.RecvMsg(&answer); errors.Is(err, io.EOF) {
		err = nil
	}
	return answerText(d.t, m, answer, err)
}

func answerText(tb testing.TB, m protoreflect.MethodDescriptor, answer []byte, err error) string {
	tb.Helper()
	if err != nil {
		st := status.Convert(err)
		return fmt.Sprintf("%s %s %v", st.Code(), st.Message(), st.Details())
	}
	kind, err := protoregistry.GlobalTypes.FindMessageByName(m.Output().FullName())
	if err != nil {
		tb.Fatal(err)
	}
	msg := kind.New().Interface()
	if err := proto.Unmarshal(answer, msg); err != nil {
		tb.Fatal(err)
	}
	text, err := protojson.Marshal(msg)
	if err != nil {
		tb.Fatal(err)
	}
	var out bytes.Buffer
	if err := json.Compact(&out, text); err != nil { // protojson adds random spaces
		tb.Fatal(err)
	}
	return out.String()
}

// secretNamesAndIDs returns ids and names of the tenant that other tenants must not learn.
func (d *tenantEnv) secretNamesAndIDs() []string {
	return []string{d.namePrefix, d.victimWorkerID, d.finishedRunID, d.eventID, d.workflowID, d.victimAssignment.GetTaskRunExternalId(), string(d.tenant)}
}

// A caller must learn nothing about other tenants, even if it knows their ids and names. The answer for an object of
// another tenant must be the same as for an object that doesn't exist. The test calls all methods, and tries every
// string field that can identify an object.
func TestAnswersRevealNothingAboutOtherTenants(t *testing.T) {
	testkit.Within(t, 100*time.Millisecond, func(t *testing.T) { // the only waits are searches for unknown runs, 10 ms each
		first := newClusterEnv(t) // the first tenant operates the cluster, so the calls come from another one
		theirs := newTenantEnv(t, first.cluster, first.cluster.AddTenant(t, "acme-tenant"), "acme-")
		own := newTenantEnv(t, first.cluster, first.cluster.AddTenant(t, "own-tenant"), "own-")
		cells, methodsAsked, granted := 0, 0, 0
		for _, m := range limpetMethods() {
			transporttest.Case(t, string(m.FullName()), func() {
				theirs.restoreVictimWorker()
				kind, err := protoregistry.GlobalTypes.FindMessageByName(m.Input().FullName())
				if err != nil {
					t.Fatal(err)
				}
				// with repeats the valid call with another text in the field at, and returns the answer.
				with := func(at, text string) string {
					own.restoreVictimWorker()
					msg := kind.New()
					badinput.Fill(msg, own.validValue)
					for _, l := range stringFields(msg, "") {
						if l.path == at {
							l.set(text)
						}
					}
					got := own.callText(m, msg.Interface())
					for _, secret := range theirs.secretNamesAndIDs() {
						if strings.Contains(strings.ReplaceAll(got, text, ""), secret) {
							t.Errorf("%s = %q: the answer contains %q: %s", at, text, secret, got)
						}
					}
					return got
				}
				methodsAsked++
				usual := with("", "")
				if !strings.HasPrefix(usual, codes.NotFound.String()) && !strings.HasPrefix(usual, codes.InvalidArgument.String()) && !strings.HasPrefix(usual, codes.Unimplemented.String()) {
					granted++
				} else {
					t.Logf("error with valid input: %s", usual)
				}
				sample := kind.New()
				badinput.Fill(sample, own.validValue)
				for _, l := range stringFields(sample, "") {
					for _, name := range theirs.valuesOfTenant(l.field) {
						foreign, none := with(l.path, name), with(l.path, unknownValue(name))
						if normalizeAnswer(foreign, name) != normalizeAnswer(none, unknownValue(name)) {
							t.Errorf("%s = %q of another tenant: got\n%s\nwant the answer for an unknown object:\n%s", l.path, name, foreign, none)
						}
						cells++
					}
				}
			})
		}
		t.Logf("%d methods, %d of them successful with the tenant's own objects; %d calls with objects of another tenant", methodsAsked, granted, cells)
		if cells < 300 || granted < 35 {
			t.Errorf("got %d calls and %d successful methods, want at least 300 and 35", cells, granted)
		}
		if err := theirs.checkClusterWorks(); err != nil {
			t.Errorf("the other tenant is affected: %v", err)
		}
	})
}

// valuesOfTenant returns values for a field that belong to this tenant: the value for valid calls, and ids of all kinds
// if the field contains an id.
func (d *tenantEnv) valuesOfTenant(f protoreflect.FieldDescriptor) []string {
	usual, _ := d.validValue(f).(string)
	switch name := string(f.Name()); {
	case name == "tenant":
		return []string{"acme-tenant", string(d.tenant)}
	case name == "token":
		return []string{string(d.tenant)}
	case strings.HasPrefix(usual, d.namePrefix):
		return []string{usual, d.namePrefix + "witness"}
	case len(usual) == len(d.finishedRunID) && strings.Count(usual, "-") == 4:
		return []string{d.victimWorkerID, d.finishedRunID, d.victimAssignment.GetTaskRunExternalId(), d.eventID, d.workflowID}
	}
	return nil
}

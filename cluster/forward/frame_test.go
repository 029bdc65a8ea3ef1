package forward

import (
	"bytes"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// The frame keeps the encoded bytes of each command. Commands of a newer version are refused.
func TestFrameRoundTrip(t *testing.T) {
	testkit.Check(t, func(t *rapid.T) {
		var sent, want []Offer
		var unknown []string
		for range rapid.IntRange(0, 9).Draw(t, "commands") {
			cmd := newReport()
			if rapid.IntRange(0, 3).Draw(t, "newer") == 0 {
				cmd.Kind = nil
				unknown = append(unknown, string(cmd.GetRequestId()))
			}
			data, err := proto.Marshal(cmd)
			if err != nil {
				t.Fatal(err)
			}
			o := Offer{Command: cmd, Data: data, Resent: rapid.Bool().Draw(t, "resent")}
			if sent = append(sent, o); cmd.GetKind() != nil {
				want = append(want, o)
			}
		}
		got, refused, err := ReadFrame(EncodeFrame(sent))
		if err != nil || !slices.Equal(refused.IDs, unknown) || refused.Reason != limpetv1.PeerRefused_UNKNOWN_COMMAND {
			t.Fatalf("got refusals %+v, %v; want %q", refused, err, unknown)
		}
		if !slices.EqualFunc(got, want, func(a, b Offer) bool {
			return proto.Equal(a.Command, b.Command) && bytes.Equal(a.Data, b.Data) && a.Resent == b.Resent
		}) {
			t.Fatalf("got %+v, want %+v", got, want)
		}
	})
	if _, _, err := ReadFrame(&limpetv1.PeerCommands{Commands: [][]byte{{0xff}}}); err == nil {
		t.Error("invalid bytes were accepted")
	}
}

func TestRefusalFrameRoundTrip(t *testing.T) {
	all := RefuseAll([]Offer{{Command: withID("a", newReport())}, {Command: withID("b", newReport())}})
	if all.Reason != limpetv1.PeerRefused_NOT_LEADER {
		t.Errorf("got reason %s, want NOT_LEADER", all.Reason)
	}
	for reason := range limpetv1.PeerRefused_Reason_name {
		want := Refusal{Reason: limpetv1.PeerRefused_Reason(reason), IDs: all.IDs, After: 3 * time.Second}
		got := ReadRefusal(want.EncodeFrame())
		if got.Reason != want.Reason || got.After != want.After || !slices.Equal(got.IDs, []string{"a", "b"}) {
			t.Errorf("got %+v, want %+v", got, want)
		}
	}
	short := &clusterapi.MemoryError{Memory: clusterapi.Memory{Node: "b", Limit: 1000, Used: 900}, After: 2 * time.Second, Payloads: 7, MaxPayloads: 8}
	r := Refusal{Reason: limpetv1.PeerRefused_SATURATED, IDs: all.IDs, After: short.After, Memory: short}
	if got := ReadRefusal(r.EncodeFrame()); got.Memory == nil || *got.Memory != *short {
		t.Errorf("got %+v for a refusal for lack of memory", got)
	}
}

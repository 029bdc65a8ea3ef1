package forward

import (
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// EncodeFrame encodes commands as a message to the leader on another node.
func EncodeFrame(offers []Offer) *limpetv1.PeerCommands {
	f := &limpetv1.PeerCommands{Commands: make([][]byte, len(offers))}
	for i := range offers {
		f.Commands[i] = offers[i].Data
		if offers[i].Resent {
			f.Resent = append(f.Resent, uint32(i))
		}
	}
	return f
}

// ReadFrame decodes commands from another node. unknown lists commands of a newer version,
// which this node can't execute.
func ReadFrame(f *limpetv1.PeerCommands) (offers []Offer, unknown Refusal, err error) {
	offers, unknown.Reason = make([]Offer, 0, len(f.GetCommands())), limpetv1.PeerRefused_UNKNOWN_COMMAND
	resent := f.GetResent()
	for i, data := range f.GetCommands() {
		cmd := &limpetv1.Command{}
		if err := proto.Unmarshal(data, cmd); err != nil {
			return nil, unknown, fmt.Errorf("command %d of %d: %w", i, len(f.GetCommands()), err)
		}
		resend := len(resent) > 0 && int(resent[0]) == i
		if resend {
			resent = resent[1:]
		}
		if cmd.GetKind() == nil {
			unknown.IDs = append(unknown.IDs, string(cmd.GetRequestId()))
			continue
		}
		offers = append(offers, Offer{Command: cmd, Data: data, Resent: resend})
	}
	return offers, unknown, nil
}

// RefuseAll returns a refusal of all commands, because this node is not the leader.
func RefuseAll(offers []Offer) Refusal {
	r := Refusal{Reason: limpetv1.PeerRefused_NOT_LEADER}
	for i := range offers {
		r.IDs = append(r.IDs, string(offers[i].Command.GetRequestId()))
	}
	return r
}

// EncodeFrame encodes a refusal as a message to the node that sent the commands. It rounds After down to whole seconds.
func (r *Refusal) EncodeFrame() *limpetv1.PeerRefused {
	f := &limpetv1.PeerRefused{Reason: r.Reason, RetrySeconds: uint32(r.After / time.Second), RequestIds: make([][]byte, len(r.IDs))}
	if m := r.Memory; m != nil {
		f.Memory = &limpetv1.PeerMemory{Node: m.Node, Limit: m.Limit, Used: m.Used, Payloads: m.Payloads, MaxPayloads: m.MaxPayloads}
	}
	for i, id := range r.IDs {
		f.RequestIds[i] = []byte(id)
	}
	return f
}

// ReadRefusal decodes a refusal from another node.
func ReadRefusal(f *limpetv1.PeerRefused) Refusal {
	r := Refusal{Reason: f.GetReason(), IDs: make([]string, len(f.GetRequestIds())), After: time.Duration(f.GetRetrySeconds()) * time.Second}
	if m := f.GetMemory(); m != nil {
		r.Memory = &clusterapi.MemoryError{
			Memory: clusterapi.Memory{Node: m.GetNode(), Limit: m.GetLimit(), Used: m.GetUsed()}, After: r.After, Payloads: m.GetPayloads(), MaxPayloads: m.GetMaxPayloads(),
		}
	}
	for i, id := range f.GetRequestIds() {
		r.IDs[i] = string(id)
	}
	return r
}

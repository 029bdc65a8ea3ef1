package state

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"slices"
	"strings"
	"time"

	"github.com/limpet-dev/limpet/fsm/state/codec"
)

// Deliveries contains the IDs of events that arrived through the webhooks of a tenant, so that a message is recognized
// when the sender repeats it. The first 6 bytes of such an ID are the time at which a node made it. The last 10 bytes
// are derived from the webhook and from the sender's ID of the message, so they are the same for a repeated message.
// The deliveries of a tenant are divided among up to [DeliveryParts] objects, because each addition copies a whole
// object.
type Deliveries struct {
	Tenant TenantID
	// Part is the number of this object, in hexadecimal. The last two bytes of an event ID determine the part that
	// stores it.
	Part string
	// Entries contains 20 bytes for each event, the oldest first: the Unix time in seconds at which the event was
	// added, and the ID.
	Entries []byte
}

const (
	// DeliveryParts is the number of objects among which the deliveries of a tenant are distributed.
	DeliveryParts = 4096
	// DeliveryAge is the time for which a delivery is remembered. Stripe repeats a message for three days, and no other
	// known sender does so for longer.
	DeliveryAge = 4 * 24 * time.Hour

	deliveryEntrySize     = 20
	deliveryIDOffset      = 4                    // offset of the ID in an entry
	deliveryMessageOffset = deliveryIDOffset + 6 // offset of the bytes of the ID that are derived from the message
)

// Fields implements codec.Object.
func (d *Deliveries) Fields(c *codec.Codec) {
	codec.Name(c, 1, &d.Tenant)
	codec.Str(c, 2, &d.Part)
	codec.Raw(c, 3, &d.Entries)
}

func (d *Deliveries) tableKey() string { return string(d.Tenant) + "/" + d.Part }

// parseDeliveryID returns the bytes of an event ID, and the part that it belongs to.
func parseDeliveryID(event string) (id []byte, part string) {
	id, err := hex.DecodeString(strings.ReplaceAll(event, "-", ""))
	if err != nil || len(id) != deliveryEntrySize-deliveryIDOffset {
		return nil, ""
	}
	return id, hex.EncodeToString([]byte{id[len(id)-2] & (DeliveryParts/256 - 1), id[len(id)-1]})
}

// Delivery looks for an earlier event from the same webhook message. event is the ID that a new event for the message
// would have. earlier is the ID of the earlier event.
//
//go:noinline
func (v View) Delivery(t TenantID, event string) (earlier string, ok bool) {
	id, part := parseDeliveryID(event)
	d, ok := tablesOf(v).deliveries.Get((&Deliveries{Tenant: t, Part: part}).tableKey())
	if !ok {
		return "", false
	}
	for kept := v.withoutOldDeliveries(d.Entries); len(kept) > 0; kept = kept[deliveryEntrySize:] {
		if bytes.Equal(kept[deliveryMessageOffset:deliveryEntrySize], id[deliveryMessageOffset-deliveryIDOffset:]) {
			return formatUUID(kept[deliveryIDOffset:deliveryEntrySize]), true
		}
	}
	return "", false
}

// withoutOldDeliveries returns entries without those that are older than [DeliveryAge].
func (v View) withoutOldDeliveries(entries []byte) []byte {
	oldest := time.Unix(0, tablesOf(v).stamp.Wall).Add(-DeliveryAge).Unix()
	for len(entries) > 0 && int64(binary.BigEndian.Uint32(entries)) < oldest {
		entries = entries[deliveryEntrySize:]
	}
	return entries
}

// AddDelivery stores the ID of an event that a webhook message has created, so that a repeated message is recognized.
// The deliveries are divided into parts. If the part for this event already contains limit events, its oldest event is
// deleted.
//
//go:noinline
func (s *State) AddDelivery(t TenantID, event string, limit int) {
	id, part := parseDeliveryID(event)
	if id == nil {
		return
	}
	n := &Deliveries{Tenant: t, Part: part}
	if old, ok := tablesOf(s.View).deliveries.Get(n.tableKey()); ok {
		kept := s.withoutOldDeliveries(old.Entries)
		n.Entries = kept[max(0, len(kept)-(limit-1)*deliveryEntrySize):]
	}
	n.Entries = binary.BigEndian.AppendUint32(slices.Clip(n.Entries), uint32(tablesOf(s.View).stamp.Wall/int64(time.Second))) // Clip makes append copy the entries, because stored objects must not change
	n.Entries = append(n.Entries, id...)
	tablesOf(s.View).deliveries.Set(n.tableKey(), n)
}

// CountDeliveries returns the number of deliveries of a tenant that the state contains.
//
//go:noinline
func (v View) CountDeliveries(t TenantID) (n int) {
	tablesOf(v).deliveries.Ascend(string(t)+"/", func(_ string, d *Deliveries) bool {
		if d.Tenant == t {
			n += len(d.Entries) / deliveryEntrySize
		}
		return d.Tenant == t
	})
	return n
}

// DeleteDeliveriesOf deletes up to limit of the objects with deliveries of a deleted tenant, and reports whether there
// were any.
//
//go:noinline
func (s *State) DeleteDeliveriesOf(t TenantID, limit int) bool {
	var gone []string
	tablesOf(s.View).deliveries.Ascend(string(t)+"/", func(key string, d *Deliveries) bool {
		if d.Tenant != t || len(gone) == limit {
			return false
		}
		gone = append(gone, key)
		return true
	})
	for _, key := range gone {
		tablesOf(s.View).deliveries.Delete(key)
	}
	return len(gone) > 0
}
